//! A dedicated connection for slow commands, which would delay other commands on a shared connection. The connection is
//! reused between calls. The commands must be safe to repeat.

use tokio::time::{sleep, timeout};
use wiber_protocol::line::Reply;

use crate::{
    Inner, ReadError, Refusal,
    connection_error::ConnectionError,
    dialer::ConnectionPurpose,
    read::ReadVerdict,
    reasons::{Reason, Reasons},
    refusal::is_from_old_node,
    wire::Wire,
};

#[derive(Default)]
pub(crate) struct OwnConnection {
    node: Option<usize>,
    /// The idle connection. A running command takes it out. If the call is cancelled, the connection is dropped, so the
    /// next call cannot read a stale answer.
    wire: Option<Wire>,
}

impl OwnConnection {
    /// Asks one node after the other until `parse` accepts an answer, for at most the timeout of a read. Cancel safe.
    pub(crate) async fn ask<T>(
        &mut self,
        inner: &Inner,
        line: &[u8],
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, ReadError> {
        let (mut backoff, mut reasons) = (inner.backoff(), Reasons::default());
        // Treat a refusal as a complete answer, so that the connection stays open.
        let definite = |line: &str| judge_reply(line, &parse).map(Result::ok).transpose();
        let attempts = async {
            loop {
                let node = inner
                    .nodes
                    .first_used_from(self.node.unwrap_or_else(|| inner.preferred_node()));
                self.node = Some(inner.next_node_after(node));
                match ask_node(inner, node, self.wire.take(), line, &definite).await? {
                    Ok((answer, wire)) => {
                        (self.node, self.wire) = (Some(node), Some(wire));
                        return answer;
                    }
                    Err(reason) => reasons.record_no_effect(node, reason),
                }
                if let Some(denial) = reasons.denial(inner.nodes.count()) {
                    return Err(ReadError::Rejected(denial));
                }
                sleep(backoff.next()).await;
            }
        };
        let answer = Box::pin(timeout(inner.options.read_timeout, attempts)).await;
        answer.unwrap_or_else(|_| Err(ReadError::Unavailable(inner.format_reasons(&reasons))))
    }
}

/// Sends `line` on `wire`. If `wire` is `None`, opens a new connection to `node`.
pub(crate) async fn ask_node<T>(
    inner: &Inner,
    node: usize,
    wire: Option<Wire>,
    line: &[u8],
    parse: impl Fn(&str) -> Option<T>,
) -> ReadVerdict<(T, Wire)> {
    let asking = async {
        let mut wire = match wire {
            Some(wire) => wire,
            None => Wire::connect(inner, &inner.nodes.get(node), ConnectionPurpose::Reads).await?,
        };
        wire.queue_line(line);
        Ok::<_, ConnectionError>((wire.next().await?, wire))
    };
    Ok(match timeout(inner.options.attempt_timeout, asking).await {
        Ok(Ok((line, wire))) => {
            judge_reply(&String::from_utf8_lossy(&line), parse)?.map(|reply| (reply, wire))
        }
        Ok(Err(error @ ConnectionError::Denied(_))) => Err(Reason::Said(error.to_string())),
        Ok(Err(error)) => Err(Reason::Unreached(error.to_string())),
        Err(_) => Err(Reason::no_answer_in_time()),
    })
}

pub(crate) fn judge_reply<T>(line: &str, parse: impl Fn(&str) -> Option<T>) -> ReadVerdict<T> {
    if let Some(reply) = parse(line) {
        return Ok(Ok(reply));
    }
    match Reply::parse(line) {
        _ if is_from_old_node(line) => Ok(Err(Reason::Said(Refusal::Unsupported.to_string()))),
        Some(Reply::Refused { text }) if !text.starts_with("cannot_read") => {
            Err(ReadError::Rejected(line.to_owned()))
        }
        _ => Ok(Err(Reason::from_error_line(line))),
    }
}
