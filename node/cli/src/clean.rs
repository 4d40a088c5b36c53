//! `wiber clean`: erases all deleted data from the disks, and waits until every member confirms the erasure.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use anyhow::ensure;
use clap::Args;
use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use wiber_net::admin::{get, post};
use wiber_protocol::{
    config::NodeSpec,
    ids::RaftId,
    status::{MemberStatus, NodeStatus},
};

use crate::{
    admin::{Refusal, request_json},
    exit_codes, members,
    nodes::{NodesOptions, OwnCluster},
    output::{print, warn},
    when,
};

const PAUSE: Duration = Duration::from_millis(200);
/// How often the command prints what it is waiting for.
const REPORT_PERIOD: Duration = Duration::from_secs(5);
/// A node can still have an old log file just after it has finished erasing, because deleting a file takes a moment. If
/// more than this many checks in one `REPORT_PERIOD` find such a file, the command restarts the erasure.
const LEFT_OVER_CHECKS: u32 = 10;

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "The leader writes all stored messages again, and each node deletes its older files. Clients continue meanwhile. Ctrl-C \
     ends only the waiting; --cancel ends the work. Backups and set-aside folders stay as they are.\n\n",
    exit_codes!("if every member has confirmed it", "if not")
))]
pub(crate) struct CleanOptions {
    /// Stop waiting after this time; the cluster goes on [default: wait until it is done]
    #[arg(long, value_name = "TIME", value_parser = when::time_span)]
    timeout: Option<Duration>,
    /// End the cleaning that an earlier command has begun
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Deserialize)]
struct BeginResponse {
    index: u64,
}

#[derive(Deserialize)]
struct Progress {
    raft_id: RaftId,
    clean_before: u64,
    cleans_up_to: Option<u64>,
    /// How much the erasure has yet to read.
    bytes_left: Option<u64>,
}

#[derive(Deserialize)]
struct CancelResponse {
    cancelled: bool,
}

pub(crate) fn run(options: &CleanOptions) -> anyhow::Result<()> {
    options.nodes.run(async |nodes| clean(nodes, options).await)
}

async fn clean(nodes: &[NodeSpec], options: &CleanOptions) -> anyhow::Result<()> {
    members::check_access(nodes).await?;
    let mut cleaning = Cleaning {
        nodes,
        own: OwnCluster::new(nodes),
        index: None,
        is_left_over: Cell::default(),
        paces: RefCell::default(),
    };
    let (since, mut reported, mut left_over) = (Instant::now(), Instant::now(), 0);
    let mut has_hinted = false;
    loop {
        let result = if options.cancel {
            cleaning.cancel().await
        } else {
            cleaning.step().await
        };
        let Refusal { reason, may_pass } = match result {
            Ok(done) => return print(&format!("{done}\n")).map(drop),
            Err(refusal) => refusal,
        };
        ensure!(may_pass, reason);
        left_over += u32::from(cleaning.is_left_over.take());
        ensure!(
            options.timeout.is_none_or(|timeout| since.elapsed() < timeout),
            "not done yet: {reason}"
        );
        if reported.elapsed() >= REPORT_PERIOD {
            warn(&format!("waiting: {reason}"));
            if cleaning.index.is_some() && !std::mem::replace(&mut has_hinted, true) {
                warn("the cluster goes on after Ctrl-C; `wiber clean --cancel` stops it");
            }
            reported = Instant::now();
            cleaning
                .index
                .take_if(|_| std::mem::take(&mut left_over) > LEFT_OVER_CHECKS);
        }
        sleep(PAUSE).await;
    }
}

struct Cleaning<'a> {
    nodes: &'a [NodeSpec],
    own: OwnCluster,
    /// The log index before which all entries must be erased.
    index: Option<u64>,
    /// Whether a node has finished erasing but still has an old log file, because its disk was too full to start a new
    /// one.
    is_left_over: Cell<bool>,
    paces: RefCell<BTreeMap<RaftId, Pace>>,
}

/// The most that this command has seen left of a member's work, and when.
#[derive(Clone, Copy)]
struct Pace {
    began: Instant,
    total_bytes: u64,
}

impl Pace {
    /// Says how much is left, and how long that takes at the same pace.
    fn describe(self, left_bytes: u64, now: Instant) -> String {
        if left_bytes == 0 {
            return "is deleting its old files".to_owned();
        }
        let done_bytes = self.total_bytes.saturating_sub(left_bytes);
        let percent = 100 * done_bytes / (done_bytes + left_bytes);
        let time = match ((now - self.began).as_secs() * left_bytes).checked_div(done_bytes) {
            Some(seconds @ ..120) => format!(", about {} s left", seconds.max(1)),
            Some(seconds) => format!(", about {} min left", seconds / 60),
            None => String::new(),
        };
        format!("has rewritten {percent}% of its log{time}")
    }
}

fn retryable_refusal(reason: String) -> Refusal {
    Refusal {
        reason,
        may_pass: true,
    }
}

/// Returns the names of the members if all are done. Otherwise, the refusal has the reasons of all the others, so that a
/// member that is down does not hide their progress.
fn all_done(checks: Vec<Result<&str, Refusal>>) -> Result<Vec<&str>, Refusal> {
    let refusals: Vec<&Refusal> = checks.iter().filter_map(|check| check.as_ref().err()).collect();
    if refusals.is_empty() {
        return checks.into_iter().collect();
    }
    let reasons: Vec<&str> = refusals.iter().map(|refusal| &*refusal.reason).collect();
    Err(Refusal {
        reason: reasons.join("; "),
        may_pass: refusals.iter().all(|refusal| refusal.may_pass),
    })
}

impl Cleaning<'_> {
    async fn cancel(&self) -> Result<String, Refusal> {
        let leader = self.leader().await?;
        let CancelResponse { cancelled } = request_json(&leader, post("/clean/cancel", "{}")).await?;
        Ok(if cancelled {
            "cancelled; deleted data may still be on the disks".to_owned()
        } else {
            "no `wiber clean` is in progress".to_owned()
        })
    }

    /// Checks the progress of the erasure once. Returns the final line of output if all members are done.
    async fn step(&mut self) -> Result<String, Refusal> {
        let leader = self.leader().await?;
        if self.index.is_none() {
            self.paces.get_mut().clear();
        }
        let index = match self.index {
            Some(index) => index,
            None => *self.index.insert(
                request_json::<BeginResponse>(&leader, post("/clean", "{}"))
                    .await?
                    .index,
            ),
        };
        let status: NodeStatus = request_json(&leader, get("/status")).await?;
        let Progress { cleans_up_to, .. } = request_json(&leader, get("/clean")).await?;
        if status.applied_index >= index && cleans_up_to.is_some_and(|end| end < index) {
            return Err(Refusal {
                reason: "cancelled by `wiber clean --cancel`; deleted data may still be on the disks"
                    .to_owned(),
                may_pass: false,
            });
        }
        if let Some(paused) = status
            .warnings
            .iter()
            .find(|text| text.starts_with("cleaning is paused"))
        {
            return Err(retryable_refusal(paused.clone()));
        }
        let done = join_all(status.members.iter().map(|member| self.check(member, index))).await;
        let done = all_done(done)?;
        if done.is_empty() {
            return Err(retryable_refusal(format!("{} is starting", leader.id)));
        }
        Ok(format!(
            "everything that was deleted before this command has left the disks of {}",
            done.join(", ")
        ))
    }

    async fn leader(&self) -> Result<NodeSpec, Refusal> {
        for node in self.nodes {
            if self.own.check(node).await.is_ok()
                && let Ok(status) = request_json::<NodeStatus>(node, get("/status")).await
                && let Some(leader) = status
                    .members
                    .iter()
                    .find(|member| Some(&member.id) == status.leader.as_ref())
            {
                return Ok(self.address(leader));
            }
        }
        Err(retryable_refusal("there is no leader".to_owned()))
    }

    fn address(&self, member: &MemberStatus) -> NodeSpec {
        let given = self.nodes.iter().find(|node| node.id == member.id).cloned();
        given.unwrap_or_else(|| NodeSpec {
            id: member.id.clone(),
            host: member.host.clone(),
            port: member.port,
        })
    }

    async fn check<'a>(&self, member: &'a MemberStatus, index: u64) -> Result<&'a str, Refusal> {
        let (id, node) = (&member.id, self.address(member));
        let Progress {
            raft_id,
            clean_before,
            cleans_up_to,
            bytes_left,
        } = request_json(&node, get("/clean")).await?;
        if raft_id != member.raft_id {
            return Err(retryable_refusal(format!(
                "another node answers at the address of {id}"
            )));
        }
        if clean_before >= index {
            return Ok(id);
        }
        let status: NodeStatus = request_json(&node, get("/status")).await?;
        if status.first_log_index > index && !status.storage.is_full {
            self.is_left_over.set(true);
        }
        let hint = if status.storage.is_full {
            "; its disk is full: free some space"
        } else {
            ""
        };
        let progress = match bytes_left {
            _ if cleans_up_to.is_some_and(|end| end < index) => "is catching up".to_owned(),
            Some(left_bytes) => self
                .pace(raft_id, left_bytes)
                .describe(left_bytes, Instant::now()),
            None => format!("has cleaned {clean_before} of {index} log entries"),
        };
        Err(retryable_refusal(format!("{id} {progress}{hint}")))
    }

    fn pace(&self, member: RaftId, left_bytes: u64) -> Pace {
        let now = Pace {
            began: Instant::now(),
            total_bytes: left_bytes,
        };
        let mut paces = self.paces.borrow_mut();
        let pace = paces.entry(member).or_insert(now);
        if left_bytes > pace.total_bytes {
            *pace = now;
        }
        *pace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_down_does_not_hide_the_progress_of_the_others() {
        let waiting = |reason: &str| Err(retryable_refusal(reason.to_owned()));
        let checks = vec![
            waiting("n1: connection refused"),
            Ok("n2"),
            waiting("n3 is catching up"),
        ];
        let refusal = all_done(checks).expect_err("two members are not done");
        assert_eq!(refusal.reason, "n1: connection refused; n3 is catching up");
        assert!(refusal.may_pass);
    }

    #[test]
    fn the_progress_counts_bytes() {
        let pace = Pace {
            began: Instant::now(),
            total_bytes: 1_000 << 20,
        };
        let after =
            |seconds, left_mib: u64| pace.describe(left_mib << 20, pace.began + Duration::from_secs(seconds));
        assert_eq!(after(5, 1_000), "has rewritten 0% of its log");
        assert_eq!(after(10, 750), "has rewritten 25% of its log, about 30 s left");
        assert_eq!(after(600, 500), "has rewritten 50% of its log, about 10 min left");
        assert_eq!(after(900, 0), "is deleting its old files");
    }
}
