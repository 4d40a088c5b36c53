//! `JetStream`: streams, consumers and key-value buckets for NATS clients (`docs/nats.md`).
//!
//! Every node serves its own clients. It submits their messages and changes to the log (`ingress.rs`, `pipeline.rs`),
//! answers requests from its own state (`api/`), and delivers messages from its own log (`consumer/`). Nothing here
//! depends on the leader's NATS port or on the connections of `mesh.rs`.

mod api;
mod config;
mod consumer;
mod error;
mod headers;
mod ingress;
mod listing;
mod lookup;
mod pipeline;
mod publish;
mod rights;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;
use wiber_protocol::{
    record::{Extras, Record},
    rpc::PublishOutcome,
    stream_op::StreamOp,
};

pub(super) use self::ingress::Ingress;
pub(crate) use self::listing::summarise_consumers;
use self::{consumer::Consumers, error::ApiError, ingress::Routes};
use super::{Hub, op::Message, standing::Standing};
use crate::{
    leadership::Leader,
    line::Clients,
    platform::runtime,
    publish::{Forward, PublishResult, Submission},
    replica::Replica,
    timings::COMMIT_TIMEOUT,
};

/// A message or a request waits this long for a leader. That covers an election, and ends before most clients give up.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before the next look for a leader.
const LEADER_PAUSE: Duration = Duration::from_millis(5);

const NO_LEADER: &str = "this node reaches no leader with a majority";

/// What all `JetStream` clients of a node share.
pub(super) struct JetStream {
    hub: Arc<Hub>,
    clients: Arc<Clients>,
    routes: Mutex<Arc<Routes>>,
    consumers: Consumers,
    pub standing: Standing,
    stop: CancellationToken,
}

impl JetStream {
    /// Starts the tasks that run until `stop` is cancelled.
    pub(super) fn start(
        hub: Arc<Hub>,
        clients: Arc<Clients>,
        standing: Standing,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let jetstream = Arc::new(Self {
            hub,
            clients,
            routes: Mutex::default(),
            consumers: Consumers::default(),
            standing,
            stop,
        });
        runtime::spawn(jetstream.clone().supervise());
        let own = jetstream.clone();
        let checks = async move { own.standing.keep(own.clients.replica.filled().await).await };
        runtime::spawn(jetstream.stop.clone().run_until_cancelled_owned(checks));
        jetstream
    }

    /// Returns the replica once it has applied everything that was committed before the call. Tries until `deadline`,
    /// but at least once.
    async fn current_replica(&self, deadline: Instant) -> Result<Arc<Replica>, ApiError> {
        loop {
            match self.read_index(deadline).await {
                Ok(replica) => return Ok(replica),
                Err(reason) if Instant::now() >= deadline => return Err(ApiError::unavailable(&reason)),
                Err(_) => sleep(LEADER_PAUSE).await,
            }
        }
    }

    /// Makes one attempt for [`Self::current_replica`]. It gets a short time even if `deadline` has passed.
    async fn read_index(&self, deadline: Instant) -> Result<Arc<Replica>, String> {
        let replica = self.clients.serving()?;
        if working_leader(&replica) == Leader::Unknown {
            return Err(NO_LEADER.to_owned());
        }
        let deadline = deadline.max(Instant::now() + replica.timings.read_index / 4);
        let read = timeout_at(deadline, replica.await_read_index()).await;
        read.map_err(|_| NO_LEADER)?.map_err(|error| error.to_string())?;
        Ok(replica)
    }

    /// Queues records for the leader that `leader` names. Waits for one until `deadline`.
    async fn submit(
        &self,
        leader: fn(&Replica) -> Leader,
        records: Vec<Record>,
        memory: Option<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> oneshot::Receiver<PublishResult> {
        let (mut submission, result) = Submission::new(0, records);
        submission.memory = memory;
        loop {
            if let Ok(replica) = self.clients.serving() {
                match leader(&replica) {
                    Leader::Own { term } => {
                        replica.publisher.lead(Submission { term, ..submission }).await;
                        return result;
                    }
                    Leader::Other { id, member, term } if replica.links.reaches(id, &member) => {
                        let (leader, submission) = (id, Submission { term, ..submission });
                        replica
                            .publisher
                            .forward(Forward {
                                leader,
                                member,
                                submission,
                            })
                            .await;
                        return result;
                    }
                    _ => {}
                }
            }
            if Instant::now() >= deadline {
                drop(submission.reply.send(PublishResult::NotLeader));
                return result;
            }
            sleep(LEADER_PAUSE).await;
        }
    }

    /// Returns the record of a change to a stream.
    fn change(&self, stream: &str, op: StreamOp) -> Record {
        let stamper = &self.clients.stamper;
        let extras = Extras {
            stream_op: Some(Box::new(op)),
            ..Extras::default()
        };
        Record {
            extras: Some(Box::new(extras)),
            ..stamper.stamped(&stamper.moment(), stream.into())
        }
    }

    /// Commits a change, and returns the number of records that it deleted.
    async fn commit(&self, stream: &str, op: StreamOp) -> Result<u64, ApiError> {
        self.commit_to(working_leader, stream, op).await
    }

    /// Like [`Self::commit`], through the leader that `leader` names.
    async fn commit_to(
        &self,
        leader: fn(&Replica) -> Leader,
        stream: &str,
        op: StreamOp,
    ) -> Result<u64, ApiError> {
        let now = Instant::now();
        let committed = async {
            let result = self
                .submit(leader, vec![self.change(stream, op)], None, now + LEADER_TIMEOUT)
                .await;
            result.await.ok()
        };
        let result = timeout_at(now + COMMIT_TIMEOUT, committed).await.ok().flatten();
        let mut outcomes = ApiError::unless_committed(result.unwrap_or(PublishResult::Unknown))?;
        if let Some((replica, outcome)) = self.clients.replica.get().zip(outcomes.first_mut()) {
            *outcome = replica.await_sweep(stream, *outcome).await;
        }
        match outcomes[..] {
            [PublishOutcome::TopicChanged { removed }] => Ok(removed),
            [PublishOutcome::Sweeping { .. }] => Err(ApiError::UNKNOWN_RESULT),
            [refusal] => Err(self.refusal(stream, refusal)),
            _ => Err(ApiError::UNKNOWN_RESULT),
        }
    }

    /// Answers a request. An empty `reply` means that the client wants no answer.
    fn answer(&self, reply: &str, header_bytes: usize, body: &[u8]) {
        let message = Message {
            subject: reply,
            reply: "",
            header_bytes,
            body,
        };
        self.hub.router.lock().send(&message);
    }

    /// Answers a request with a status such as `404 No Messages`.
    fn answer_status(&self, reply: &str, status: &str) {
        let block = headers::status(status, &[]);
        self.answer(reply, block.len(), &block);
    }
}

/// Returns the leader, unless that is this node and no majority answers it.
fn working_leader(replica: &Replica) -> Leader {
    if replica.majority_lost.load(Relaxed) {
        Leader::Unknown
    } else {
        replica.leader()
    }
}

/// Formats microseconds since the Unix epoch as in RFC 3339. `None` gives the time that NATS uses for "never".
fn time_text(us: Option<i64>) -> String {
    match us.and_then(chrono::DateTime::from_timestamp_micros) {
        Some(time) => time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true),
        None => "0001-01-01T00:00:00Z".to_owned(),
    }
}
