//! The client of a lesson. It speaks the line protocol, keeps every answer, and detects broken guarantees from these answers.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinHandle;
use wiber_api::recording::ClientRequest;
use wiber_sim::clients::Wire;

pub(crate) const TOPIC: &str = "orders";
/// The client's timeout for an answer. It is longer than any timeout of a node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A request. A message's text is also its id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Publish(&'static str),
    /// A strong read of the whole topic.
    Read,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// An `OK` line, up to the message's id.
    Stored(String),
    Messages(Vec<String>),
    /// Any other final line.
    Error(String),
    Disconnected,
}

/// The ways in which a read can contradict the cluster's earlier answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// A message was acknowledged, and is lost.
    Missing(&'static str),
    /// The read lacks an acknowledged message that other nodes have.
    Stale(&'static str),
    Twice(&'static str),
}

struct Call {
    request: Request,
    node: String,
    task: JoinHandle<Result<Answer>>,
    answer: Option<Answer>,
}

#[derive(Default)]
pub(crate) struct Client {
    calls: Vec<Call>,
}

impl Client {
    pub(crate) fn send(&mut self, wire: Wire, request: Request) {
        self.calls.push(Call {
            request,
            node: wire.node.clone(),
            task: tokio::spawn(send_and_await_answer(wire, request)),
            answer: None,
        });
    }

    /// Stores the answer of every call that has finished. Does not wait for the other calls.
    pub(crate) async fn receive(&mut self) -> Result<()> {
        for call in &mut self.calls {
            if call.answer.is_none() && call.task.is_finished() {
                call.answer = Some((&mut call.task).await??);
            }
        }
        Ok(())
    }

    pub(crate) fn last_answer(&self) -> Option<&Answer> {
        self.calls.last()?.answer.as_ref()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.calls.iter().any(|call| call.answer.is_none())
    }

    /// Returns the message of each publish.
    pub(crate) fn published(&self) -> impl Iterator<Item = &'static str> {
        self.calls.iter().filter_map(|call| match call.request {
            Request::Publish(message) => Some(message),
            Request::Read => None,
        })
    }

    pub(crate) fn has_ok(&self, message: &'static str) -> bool {
        self.calls.iter().any(|call| call.acknowledges(message))
    }

    /// Checks the last answer against the earlier ones. The last request must have been a read. `is_committed` says whether
    /// the logs of a majority have a message.
    pub(crate) fn detect_harm(&self, is_committed: impl Fn(&str) -> bool) -> Result<Option<Harm>> {
        let Some(Answer::Messages(read)) = self.last_answer() else {
            anyhow::bail!("the last answer is no read: {:?}", self.last_answer());
        };
        let judge = |message| match read.iter().filter(|text| *text == message).count() {
            0 if self.has_ok(message) && is_committed(message) => Some(Harm::Stale(message)),
            0 if self.has_ok(message) => Some(Harm::Missing(message)),
            0 | 1 => None,
            _ => Some(Harm::Twice(message)),
        };
        Ok(self.published().find_map(judge))
    }

    /// Describes all calls of the client, and marks the one whose answer was wrong: a stale read, or else the last `OK`
    /// for the message that is lost or doubled.
    pub(crate) fn describe_calls(&self, harm: Option<Harm>) -> Vec<ClientRequest> {
        let wrong = harm.and_then(|harm| match harm {
            Harm::Stale(_) => self.calls.last(),
            Harm::Missing(message) | Harm::Twice(message) => {
                self.calls.iter().rfind(|call| call.acknowledges(message))
            }
        });
        let describe = |call: &Call| ClientRequest {
            request: match call.request {
                Request::Publish(message) => format!("publish {message} to {}", call.node),
                Request::Read => format!("read from {}", call.node),
            },
            answer: call.answer.as_ref().map(|answer| match answer {
                Answer::Stored(line) | Answer::Error(line) => line.clone(),
                Answer::Messages(texts) => texts.join(", "),
                Answer::Disconnected => "no answer: the connection broke".to_owned(),
            }),
            harmed: wrong.is_some_and(|wrong| std::ptr::eq(wrong, call)),
        };
        self.calls.iter().map(describe).collect()
    }
}

impl Call {
    fn acknowledges(&self, message: &'static str) -> bool {
        self.request == Request::Publish(message) && matches!(self.answer, Some(Answer::Stored(_)))
    }
}

async fn send_and_await_answer(mut wire: Wire, request: Request) -> Result<Answer> {
    let command = match request {
        Request::Publish(id) => format!("PUBLISH {TOPIC} {} --id {id}\n{id}", id.len()),
        Request::Read => format!("READ {TOPIC} --from 1 --strong"),
    };
    wire.send(&command).await.context("the node does not listen")?;
    let mut texts = Vec::new();
    while let Some(line) = wire.read_line(ANSWER_TIMEOUT).await {
        match line.split_once(' ') {
            Some(("RECORD", record)) => {
                let record: serde_json::Value = serde_json::from_str(record)?;
                texts.push(
                    record["text"]
                        .as_str()
                        .context("a record has no text")?
                        .to_owned(),
                );
            }
            Some(("OK", _)) if request == Request::Read => return Ok(Answer::Messages(texts)),
            Some(("OK", _)) => {
                return Ok(Answer::Stored(
                    line.split(' ').take(3).collect::<Vec<_>>().join(" "),
                ));
            }
            _ => return Ok(Answer::Error(line)),
        }
    }
    Ok(Answer::Disconnected)
}
