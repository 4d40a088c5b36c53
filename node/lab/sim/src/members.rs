//! A simulated operator who removes a node from the cluster and adds it again, while other faults go on.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};
use wiber_broker::{
    ChangeError,
    platform::runtime::{self, Process},
};
use wiber_protocol::members::{Action, ChangeRequest, Members};

use crate::{
    cluster::Cluster,
    count::Count,
    dice::Dice,
    host::{Host, ProcessEnd},
    say,
};

/// How long the operator tries to remove a node before giving up.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Removes a node, checks that it stays out, and adds it again. Sometimes its machine is replaced meanwhile.
pub(crate) async fn remove_and_add(cluster: &Cluster, host: &Host, dice: &Dice) {
    if !cluster.may_lose_a_node() || cluster.is_changing.swap(true, Relaxed) {
        return;
    }
    let until = Instant::now() + REMOVAL_TIMEOUT;
    if let Some(without) = request(cluster, Action::Remove, &host.name, Some(until)).await {
        cluster.world.count(Count::Removed);
        if dice.permille(300) {
            host.end_process(ProcessEnd::Wipe);
        }
        sleep(dice.duration_between(10, 4_000)).await;
        check_stays_removed(cluster, host, &without);
    }
    request(cluster, Action::Add, &host.name, None).await;
    while !cluster.all_nodes_joined() {
        sleep(RETRY_PAUSE).await;
    }
    cluster.is_changing.store(false, Relaxed);
}

/// Fails the simulation if the removed node is a member again. `without` is the membership after the removal.
fn check_stays_removed(cluster: &Cluster, host: &Host, without: &Members) {
    let operators = cluster.hosts.iter().filter_map(|host| host.operator());
    let newer = operators
        .map(|operator| operator.members())
        .filter(|members| members.membership_index >= without.membership_index);
    for members in newer {
        cluster.world.count(Count::StaysOut);
        if members.members.iter().any(|line| line.member.id == host.name) {
            cluster.world.fail(format!(
                "{} joined again by itself after it was removed",
                host.name
            ));
        }
    }
}

/// Sends a membership change to the current leader, and retries until the change is complete. Returns `None` if the
/// deadline `until` passes first.
async fn request(cluster: &Cluster, action: Action, id: &str, until: Option<Instant>) -> Option<Members> {
    let mut request = ChangeRequest {
        action,
        id: id.to_owned(),
        with: None,
        host: None,
        port: None,
        again: false,
    };
    loop {
        // Give each request a deadline, because a deposed leader might never answer. After the deadline, look for the
        // leader again.
        let deadline = until.unwrap_or_else(|| Instant::now() + REMOVAL_TIMEOUT);
        if let Some(answer) = ask_leader(cluster, &request, deadline).await {
            say!(cluster.world, "members", "{action:?} {id}: {answer:?}");
            match answer {
                Ok(members) => return Some(members),
                Err(ChangeError::Refused(_) | ChangeError::NoMajority) => {}
                Err(ChangeError::NotLeader) => request.again = true,
                Err(error) => cluster.world.fail(format!("{action:?} {id}: {error}")),
            }
        }
        if until.is_some_and(|until| Instant::now() >= until) {
            return None;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn ask_leader(
    cluster: &Cluster,
    request: &ChangeRequest,
    deadline: Instant,
) -> Option<Result<Members, ChangeError>> {
    let (process, operator) = cluster.hosts.iter().find_map(|host| {
        let operator = host.operator().filter(|operator| operator.is_leader())?;
        Some((host.process()?, operator))
    })?;
    let process: Arc<dyn Process> = process;
    let request = request.clone();
    let mut change = runtime::spawn_in(&process, async move {
        operator
            .change_members(&request)
            .await
            .map(|()| operator.members())
    });
    let answer = timeout_at(deadline, &mut change).await;
    change.abort();
    // If the process ended or the request timed out, return `NotLeader` so that the caller retries. The change might
    // already have been applied.
    Some(
        answer
            .ok()
            .and_then(Result::ok)
            .unwrap_or(Err(ChangeError::NotLeader)),
    )
}
