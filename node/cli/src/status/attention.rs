//! Lists the topics and groups that need an operator's attention, worded as on the dashboard. Also lists the groups
//! whose deliveries a worker has postponed.

use std::{
    cell::{LazyCell, RefCell},
    convert::Infallible,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout, timeout_at};
use wiber_api::{
    attention::{Attention, AttentionItem, JobIds, mentioned_job_offset, outage_reason, user_outage_items},
    words::group_name,
};
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    group_report::{DeferredGroup, GroupList},
    job_op::serial_at,
    jobs::QUEUE_GROUP,
};

use super::{NodeRow, Report};
use crate::{admin::request_json, format::zoned_time, topic};

/// Maximum number of items that are shown below the table.
const SHOWN_ITEMS: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for looking up the ids of all mentioned jobs. The lookup needs a majority, and the status must not hang if there
/// is none.
const ID_TIMEOUT: Duration = Duration::from_millis(500);
/// Between requests, `--watch` pauses for this many times the leader's response time, but for at least a second.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct Watcher {
    /// The leader, or in an outage any member that answers.
    node: RefCell<Option<NodeSpec>>,
    known: RefCell<Attention>,
    ids: RefCell<JobIds>,
    pub deferred: RefCell<Vec<DeferredGroup>>,
}

impl Watcher {
    pub(super) fn choose_node(&self, report: &Report<'_>) {
        let answering = || {
            report
                .rows
                .iter()
                .filter(|row| row.standing.takes_part() && row.status().is_some())
        };
        let leads =
            |row: &&NodeRow<'_>| row.status().map(|status| &status.id) == report.verdict.leader.as_ref();
        let row = answering().find(leads).or_else(|| answering().next());
        self.node.replace(row.map(|row| row.address.clone()));
    }

    /// Returns the last known problems that need the user's attention. Also chooses the node that the next refresh will
    /// ask.
    pub(super) fn newest(&self, report: &Report<'_>) -> Attention {
        self.choose_node(report);
        let mut attention = self.known.borrow().clone();
        let of_users = user_outage_items(report.rows.iter().filter_map(NodeRow::status), &[]);
        attention.count += of_users.len() as u64;
        attention.items.splice(..0, of_users);
        if let Some(text) = outage_reason(&report.verdict).filter(|_| !attention.items.is_empty()) {
            attention.items.insert(0, AttentionItem::new(text, "/"));
            attention.count += 1;
        }
        attention
    }

    pub(super) async fn refresh(&self) {
        let Some(node) = self.node.borrow().clone() else {
            return;
        };
        let asking = async {
            tokio::try_join!(
                request_json(&node, admin::get("/topics")),
                request_json(&node, admin::get("/group-list"))
            )
        };
        let mut deferred = Vec::new();
        let attention = match timeout(TIMEOUT, asking).await {
            Ok(Ok((topics, groups))) => {
                Box::pin(self.look_up_ids(&node, &groups)).await;
                let attention = Attention::from_reports(&topics, &groups, &self.ids.borrow());
                GroupList { deferred, .. } = groups;
                attention
            }
            // Treat a permanent refusal as "nothing to report", because the user may lack the right to read the reports.
            Ok(Err(refusal)) if !refusal.may_pass => Attention::default(),
            _ => Attention {
                items: vec![AttentionItem::new(
                    "the state of topics and groups is not known",
                    "/groups",
                )],
                count: 1,
                ..Attention::default()
            },
        };
        self.known.replace(attention);
        self.deferred.replace(deferred);
    }

    /// Looks up the id of each job that a displayed warning mentions, once per job. The id stays empty if the user may not
    /// read the job's queue.
    async fn look_up_ids(&self, node: &NodeSpec, groups: &GroupList) {
        let (mut known, until) = (self.ids.take(), Instant::now() + ID_TIMEOUT);
        let client = LazyCell::new(|| topic::client(vec![node.clone()]));
        let shown = groups.groups.iter().take(SHOWN_ITEMS).map(|of| &of.summary);
        for queue in shown.filter(|of| of.group == QUEUE_GROUP) {
            let progress = queue.progress();
            for offset in progress
                .harms
                .iter()
                .filter_map(|harm| mentioned_job_offset(*harm, &progress))
            {
                let key = (queue.topic.clone(), offset);
                let mut id = known.remove(&key);
                if id.is_none() {
                    let job = client.job(&queue.topic, "").with_serial(Some(serial_at(offset)));
                    let answer = timeout_at(until, job.outline()).await.ok();
                    id = answer.map(|found| found.ok().flatten().unwrap_or_default().id);
                }
                self.ids.borrow_mut().extend(id.map(|id| (key, id)));
            }
        }
    }

    pub(super) async fn follow(&self) -> Infallible {
        loop {
            let began = Instant::now();
            self.refresh().await;
            sleep((began.elapsed() * PAUSE_FACTOR).max(Duration::from_secs(1))).await;
        }
    }
}

/// Replaces control characters and white space by spaces. Keeps the Unicode marks that isolate right-to-left names in a
/// sentence.
fn printable(sentence: &str) -> String {
    sentence.replace(|letter: char| letter.is_control() || letter.is_whitespace(), " ")
}

/// Returns a line for each of the first `SHOWN_ITEMS` deferred groups, plus a hint if there are more.
pub(super) fn deferred_lines(groups: &[DeferredGroup]) -> String {
    let shown = groups.iter().take(SHOWN_ITEMS).map(|of| {
        let (names, until) = (
            printable(&group_name(&of.topic, &of.group)),
            zoned_time(of.until_ms),
        );
        format!("deferred: {names} until {until}\n")
    });
    let more = (groups.len() > SHOWN_ITEMS)
        .then(|| "deferred: further queues or groups; see `wiber queues`\n".to_owned());
    shown.chain(more).collect()
}

/// Returns one line of output for each of the worst problems. A line includes the names of its warnings, which the user
/// can pass to `wiber queues dismiss`.
pub(super) fn lines(attention: &Attention) -> String {
    let shown = attention.items.iter().take(SHOWN_ITEMS).map(|item| {
        let harms = if item.harms.is_empty() {
            String::new()
        } else {
            format!(" [{}]", item.harms.join(","))
        };
        ["needs attention: ", &printable(&item.text), &harms, "\n"].concat()
    });
    let more = attention.count.saturating_sub(SHOWN_ITEMS as u64);
    shown
        .chain(
            (more > 0).then(|| {
                format!("needs attention: {more} more; see `wiber status --json` or the dashboard\n")
            }),
        )
        .collect()
}
