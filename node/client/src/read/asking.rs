//! Asks one node after the other, until one can answer a read.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::{
    command::Command,
    line::{Consistency, OriginLine, Reply},
};

use super::{Read, ReadError, ReadFrom};
use crate::{
    Inner, ReadPage,
    connection_error::ConnectionError,
    dialer::ClusterId,
    link::Answer,
    reasons::{Reason, Reasons},
    refusal::explain_answer,
};

/// The outcome of asking one node: `Ok(Ok(_))` if the read is complete, `Ok(Err(reason))` to ask the next node, or
/// `Err(_)` to fail the read.
pub(crate) type ReadVerdict<T> = Result<Result<T, Reason>, ReadError>;

/// The node that has answered a read.
pub(crate) struct AnsweringNode {
    pub(super) node: usize,
    pub(crate) cluster: Option<ClusterId>,
}

impl Inner {
    pub(crate) async fn read_page(&self, read: &Read) -> Result<ReadPage, ReadError> {
        Ok(self.read_with_source(read).await?.0)
    }

    /// Sends `ORIGIN` to the node `source`, which answered a read, to learn when `topic` was created. Returns `None` if
    /// the node is too old for this request.
    pub(crate) async fn origin_at(
        &self,
        source: &AnsweringNode,
        topic: &str,
    ) -> Result<Option<OriginLine>, ReadError> {
        if source.cluster.is_none() {
            return Ok(None);
        }
        let mut command = Vec::new();
        Command::Origin { topic }.write(&mut command)?;
        let longest = self.options.attempt_timeout;
        let reason = match self
            .ask_node(source.node, &command.into(), Consistency::Local, longest)
            .await
        {
            Ok(answer) if answer.cluster != source.cluster => {
                Reason::Said(ConnectionError::ClusterReplaced.to_string())
            }
            Ok(answer) => match OriginLine::parse(&answer.reply) {
                None if answer.reply != "ERR unknown" => Reason::from_error_line(&answer.reply),
                origin => return Ok(origin),
            },
            Err(reason) => reason,
        };
        Err(ReadError::Unavailable(
            self.prefix_node_name(source.node, &reason.to_string()),
        ))
    }

    pub(crate) async fn read_with_source(&self, read: &Read) -> Result<(ReadPage, AnsweringNode), ReadError> {
        let command = read.encode()?;
        let until = Instant::now() + self.options.read_timeout;
        // Retries end at this time, because an election is normally over by then.
        let again_until = until.min(Instant::now() + self.options.attempt_timeout);
        let mut backoff = self.backoff();
        // The errors from the last round that had enough time. Later rounds only show that the nodes are silent.
        let mut failed = None;
        loop {
            let has_time = until.saturating_duration_since(Instant::now()) > self.options.read_timeout / 2;
            let judge = |mut answer: Answer| {
                let cluster = answer.cluster.take();
                Ok(judge_page_answer(&read.topic, answer)?.map(|page| (page, cluster)))
            };
            let reasons = match self.ask_each(&command, read.consistency, until, judge).await? {
                Ok(((page, cluster), node)) => return Ok((page, AnsweringNode { node, cluster })),
                Err(reasons) => reasons,
            };
            let left = again_until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(self.unavailable_error(&failed.unwrap_or(reasons)));
            }
            if !reasons.is_any_reached() {
                return Err(self.unavailable_error(&reasons));
            }
            if has_time {
                failed = Some(reasons);
            }
            sleep(backoff.next().min(left)).await;
        }
    }

    /// Asks each node once, in turn, until one answers. Takes at most `read_timeout`.
    pub(crate) async fn ask_in_turn<T>(
        &self,
        command: &Bytes,
        consistency: Consistency,
        judge: impl FnMut(Answer) -> ReadVerdict<T>,
    ) -> Result<T, ReadError> {
        let until = Instant::now() + self.options.read_timeout;
        let asked = self.ask_each(command, consistency, until, judge).await?;
        asked
            .map(|(found, _)| found)
            .map_err(|reasons| self.unavailable_error(&reasons))
    }

    fn unavailable_error(&self, reasons: &Reasons) -> ReadError {
        ReadError::Unavailable(self.format_reasons(reasons))
    }

    /// Asks each node once, in turn, until one answers. Each node gets an equal share of the remaining time, so a
    /// silent node leaves time for the others. Returns the result and the node.
    async fn ask_each<T>(
        &self,
        command: &Bytes,
        consistency: Consistency,
        until: Instant,
        mut judge: impl FnMut(Answer) -> ReadVerdict<T>,
    ) -> Result<Result<(T, usize), Reasons>, ReadError> {
        let mut reasons = Reasons::default();
        let mut node = self.preferred_node();
        for left in (1..=self.nodes.count()).rev() {
            let share =
                until.saturating_duration_since(Instant::now()) / u32::try_from(left).unwrap_or(u32::MAX);
            let found = match self.ask_node(node, command, consistency, share).await {
                Ok(answer) => judge(answer)?,
                Err(reason) => Err(reason),
            };
            match found {
                Ok(found) => {
                    self.set_preferred_node(node);
                    return Ok(Ok((found, node)));
                }
                Err(reason) => reasons.record_no_effect(node, reason),
            }
            node = self.next_node_after(node);
        }
        match reasons.denial(self.nodes.count()) {
            Some(denial) => Err(ReadError::Rejected(denial)),
            None => Ok(Err(reasons)),
        }
    }

    pub(super) async fn ask_node(
        &self,
        node: usize,
        command: &Bytes,
        consistency: Consistency,
        longest: Duration,
    ) -> Result<Answer, Reason> {
        let node = self.nodes.get(node);
        match timeout(longest, node.read_link(consistency).ask(command.clone(), None)).await {
            Ok(answered) => Ok(answered?),
            Err(_) => Err(Reason::no_answer_in_time()),
        }
    }

    /// Checks that a node has every committed record, by sending it a strong read that returns no records. `topic` can
    /// also be a pattern. If the node cannot confirm that it is up to date, the error says why.
    pub(crate) async fn check_up_to_date(
        &self,
        node: usize,
        topic: &str,
        key: Option<&str>,
    ) -> Result<(), Reason> {
        let read = key
            .into_iter()
            .fold(Read::new(topic, ReadFrom::Last).limit(0), Read::key);
        let Ok(command) = read.encode() else {
            return Ok(());
        };
        let longest = self.options.attempt_timeout;
        let answer = self.ask_node(node, &command, read.consistency, longest).await?;
        // If the node rejects the read, for example for lack of a right, return `Ok`. A rejection does not show that
        // the node is behind.
        judge_page_answer(topic, answer).map_or(Ok(()), |judged| judged.map(|_| ()))
    }
}

fn judge_page_answer(topic: &str, Answer { records, reply, .. }: Answer) -> ReadVerdict<ReadPage> {
    let page = match Reply::parse(&reply) {
        Some(Reply::ReadEnd {
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        }) => ReadPage {
            records,
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        },
        Some(Reply::OffsetOutOfRange { start, end }) => {
            return Err(ReadError::OffsetOutOfRange { start, end });
        }
        // The node cannot read its disk. Ask another node, which has the same records.
        Some(Reply::Refused { text }) if text.starts_with("cannot_read") => {
            return Ok(Err(Reason::from_error_line(&reply)));
        }
        Some(Reply::Refused { .. }) => return Err(ReadError::Rejected(explain_answer(&reply))),
        _ => return Ok(Err(Reason::from_error_line(&reply))),
    };
    let offsets = page.records.iter().map(|record| record.offset);
    let is_rising = offsets.chain([page.next_offset]).is_sorted_by(|a, b| a < b);
    if !is_rising || page.records.iter().any(|record| record.topic != topic) {
        let why = "a page with records that are out of order or not of this topic";
        return Ok(Err(Reason::Said(why.to_owned())));
    }
    Ok(Ok(page))
}
