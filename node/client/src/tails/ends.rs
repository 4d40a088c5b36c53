//! Finds the end offsets of many topics in one batch.
//!
//! The client uses local reads, because strong reads fail without a majority. To make sure that the node is up to date,
//! the client first subscribes to new records. The node confirms this subscription only after it has applied all
//! committed entries, which works without a majority.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::select_ok;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use wiber_protocol::{
    command::Command,
    line::{Consistency, OriginLine, ReadCommand, ReadStart, Reply, SubscribeCommand, SubscribeStart},
};

use super::{EndError, TopicEnd};
use crate::{Inner, connection_error::ConnectionError, dialer::ConnectionPurpose, wire::Wire};

/// Maximum number of requests that are answered together, and the capacity of their queue. Callers wait while the queue is
/// full.
pub(super) const MAX_BATCHED_REQUESTS: usize = 512;
/// How long the preferred node has to confirm that it is up to date. If it does not confirm, the client asks all nodes
/// at once, and waits this long again.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

type EndSender = oneshot::Sender<Result<TopicEnd, EndError>>;
pub(super) type EndRequest = (String, EndSender);
/// The callers that wait, by topic.
type WaitingCallers = BTreeMap<String, Vec<EndSender>>;

pub(super) async fn serve_end_requests(client: Arc<Inner>, mut questions: mpsc::Receiver<EndRequest>) {
    let mut kept = None;
    loop {
        let mut asked = Vec::new();
        match timeout(
            client.options.keepalive,
            questions.recv_many(&mut asked, MAX_BATCHED_REQUESTS),
        )
        .await
        {
            Ok(0) => return,
            Ok(_) => {}
            Err(_) => {
                kept = None;
                continue;
            }
        }
        let mut open = WaitingCallers::new();
        for (topic, answer) in asked {
            open.entry(topic).or_default().push(answer);
        }
        if let Some(topic) = open.keys().next() {
            prefer_current_node(&client, topic).await;
        }
        match ask_in_turn(&client, kept.take(), &mut open).await {
            Ok(connection) => kept = Some(connection),
            Err(error) => {
                while !open.is_empty() {
                    answer_first_topic(&mut open, &Err(error.clone()));
                }
            }
        }
    }
}

/// Makes an up-to-date node the preferred node. A node that is cut off from the majority still answers, but with
/// outdated end offsets. If no node can confirm that it is up to date, the preferred node stays the same.
async fn prefer_current_node(client: &Inner, topic: &str) {
    let confirm = |node: usize| {
        Box::pin(async move { client.check_up_to_date(node, topic, None).await.map(|()| node) })
    };
    let (first, count) = (client.preferred_node(), client.nodes.count());
    if count < 2 || matches!(timeout(CONFIRM_TIMEOUT, confirm(first)).await, Ok(Ok(_))) {
        return;
    }
    let nodes = std::iter::successors(Some(first), |node| Some(client.next_node_after(*node)));
    let confirming = select_ok(nodes.take(count).map(confirm));
    if let Ok(Ok((node, _))) = timeout(CONFIRM_TIMEOUT, confirming).await {
        client.set_preferred_node(node);
    }
}

/// Asks one node after the other. Returns the node that has answered, and the connection to it.
async fn ask_in_turn(
    client: &Inner,
    kept: Option<(usize, Wire)>,
    open: &mut WaitingCallers,
) -> Result<(usize, Wire), EndError> {
    let (mut node, mut reasons) = (client.preferred_node(), Vec::new());
    if let Some((_, mut wire)) = kept.filter(|(kept, _)| *kept == node) {
        if request_topic_ends(&mut wire, open).await.is_ok() {
            return Ok((node, wire));
        }
        // The reused connection failed. Ignore the error and continue with the next node. The loop below retries the
        // failed node last, on a new connection, and records any error then.
        node = client.next_node_after(node);
    }
    for _ in 0..client.nodes.count() {
        let error = match Wire::connect(client, &client.nodes.get(node), ConnectionPurpose::Reads).await {
            Ok(mut wire) => match request_topic_ends(&mut wire, open).await {
                Ok(()) => {
                    client.set_preferred_node(node);
                    return Ok((node, wire));
                }
                Err(error) => error,
            },
            Err(error) => error,
        };
        reasons.push(client.prefix_node_name(node, &error.to_string()));
        node = client.next_node_after(node);
    }
    Err(EndError::Unavailable(reasons.join("; ")))
}

async fn request_topic_ends(wire: &mut Wire, open: &mut WaitingCallers) -> Result<(), ConnectionError> {
    while let Some(pattern) = open.keys().next() {
        wire.queue(&Command::Subscribe(SubscribeCommand::new(
            pattern,
            SubscribeStart::New,
        )))?;
        wire.queue(&Command::Unsub { pattern })?;
        let (subscribed, _) = (next_answer(wire).await?, next_answer(wire).await?);
        if subscribed.starts_with("OK ") {
            break;
        }
        answer_first_topic(open, &Err(EndError::Refused(subscribed)));
    }
    for topic in open.keys() {
        wire.queue(&Command::Origin { topic })?;
        wire.queue(&Command::Read(ReadCommand {
            consistency: Consistency::Local,
            ..ReadCommand::new(topic, ReadStart::Last(0))
        }))?;
    }
    while !open.is_empty() {
        let (origin, read) = (next_answer(wire).await?, next_answer(wire).await?);
        answer_first_topic(
            open,
            &parse_topic_end(wire.cluster.clone().unwrap_or_default(), origin, read),
        );
    }
    Ok(())
}

fn parse_topic_end(cluster: Arc<str>, origin: String, read: String) -> Result<TopicEnd, EndError> {
    let origin = OriginLine::parse(&origin).ok_or(EndError::Refused(origin))?;
    let (log_start_offset, next_offset) = match Reply::parse(&read) {
        // `ORIGIN` found no topic, so report it as empty, even if the read found records. In that case the topic was
        // created between the two answers, so they do not belong together.
        Some(Reply::ReadEnd { .. }) if origin.created_index.is_none() => (1, 1),
        Some(Reply::ReadEnd {
            high_watermark,
            log_start_offset,
            ..
        }) => (log_start_offset.max(1), high_watermark + 1),
        _ => return Err(EndError::Refused(read)),
    };
    Ok(TopicEnd {
        log_start_offset,
        next_offset,
        origin,
        cluster,
    })
}

/// Returns the next `OK` or `ERR` line. Skips other lines, such as records from the temporary subscription.
async fn next_answer(wire: &mut Wire) -> Result<String, ConnectionError> {
    loop {
        let line = wire.next().await?;
        let line = str::from_utf8(&line)?;
        if matches!(
            Reply::parse(line),
            Some(Reply::Unavailable { .. } | Reply::NotLeader)
        ) {
            return Err(ConnectionError::from_answer(line));
        }
        if line.starts_with("OK ") || line.starts_with("ERR ") {
            return Ok(line.to_owned());
        }
    }
}

fn answer_first_topic(open: &mut WaitingCallers, result: &Result<TopicEnd, EndError>) {
    for answer in open.pop_first().into_iter().flat_map(|(_, answers)| answers) {
        // An error means that the caller no longer waits.
        drop(answer.send(result.clone()));
    }
}
