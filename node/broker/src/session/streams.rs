//! A user's operations on NATS subjects, streams and consumers. `docs/reference/nats.md` has the table of rights.
//!
//! [`Session::streams`] confirms that this node has caught up with the leader. [`Streams`] then opens a stream after
//! checking one right, and each method of the stream checks any further rights that it needs. Changes go through
//! `audited.rs`. A [`Publisher`] collects messages and acknowledgements.

mod audited;
mod changes;
mod consumers;
mod gets;
mod import;
mod info;
mod messages;
mod node;
mod publisher;
mod refusals;
mod standing;

use std::sync::Arc;

use tokio::time::Instant;
use wiber_protocol::{pattern::Pattern, rpc::PublishOutcome, stream_op::StreamOp};

use self::changes::ManagedStream;
pub use self::{
    changes::PurgeRequest,
    consumers::CreateOrUpdate,
    gets::{GetRequest, Progress},
    info::{ConsumerInfo, StreamInfo, Totals},
    messages::{AllowedMessage, AllowedPattern, DeniedSubject, Inbox, Message},
    node::NatsNode,
    publisher::{Answer, Batch, Publisher, Submitted},
    standing::NodeFreshness,
};
use super::Session;
use crate::{
    broker::Route,
    jetstream::{config::StreamConfig, error::ApiError},
    refusal::Unavailable,
    replica::Replica,
    rights::{Forbidden, SubjectUse, TopicRight},
};
pub use crate::{replica::leader::Follower, timings::LEADER_TIMEOUT};

/// A user's view of the streams, on a node that has caught up with the leader.
pub struct Streams {
    session: Session,
    replica: Arc<Replica>,
    /// This node has applied everything that was committed before this instant.
    as_of: Instant,
}

/// A handle for a stream whose name the user is allowed to see in listings. The stream need not exist.
#[derive(Clone, Copy)]
pub struct Stream<'a> {
    session: &'a Session,
    replica: &'a Arc<Replica>,
    name: &'a str,
}

impl Session {
    /// Waits until this node has applied everything that was committed before the call, and returns a view of the
    /// streams. If there is no leader, retries until `deadline`. Makes at least one attempt, even after the deadline.
    pub async fn streams(&self, deadline: Instant) -> Result<Streams, Unavailable> {
        Ok(Streams {
            as_of: Instant::now(),
            replica: self.broker.up_to_date_replica(deadline).await?,
            session: self.clone(),
        })
    }

    /// Returns whether the topic is a stream with `allow_msg_schedules`.
    pub(super) fn has_nats_schedules(&self, topic: &str) -> bool {
        let routes = self.broker.routes();
        routes
            .stream_by_name(topic)
            .is_some_and(|target| target.config.allow_msg_schedules)
    }

    /// Returns `num_replicas` of a stream.
    pub fn stream_replica_count(&self, stream: &str) -> usize {
        let copies = self
            .broker
            .routes()
            .stream_by_name(stream)
            .map(|target| target.config.num_replicas);
        copies.and_then(|copies| copies.try_into().ok()).unwrap_or(1)
    }

    /// Returns the voters other than the leader, as far as this node knows them.
    pub fn followers(&self) -> Vec<Follower> {
        self.broker
            .replica()
            .map_or_default(|replica| replica.followers())
    }

    /// Returns the name of the leader that this node knows.
    pub fn leader_name(&self) -> Option<String> {
        self.broker.replica()?.leader_name()
    }
}

impl Streams {
    /// Returns whether this view includes everything that was committed before a request's `arrival` time.
    pub fn is_current_at(&self, arrival: Instant) -> bool {
        self.as_of > arrival
    }

    /// Lists the streams that the user may see. If `subjects` is given, lists only the streams whose subjects overlap
    /// with that pattern.
    pub fn names(&self, subjects: Option<&Pattern>) -> Vec<Arc<str>> {
        let state = self.replica.state();
        let listed = state.streams.iter().filter(|(name, stream)| {
            let mut stored = stream.definition.subjects.iter();
            self.session.rights.may_list(name)
                && subjects.is_none_or(|wanted| stored.any(|own| own.overlaps(wanted)))
        });
        listed.map(|(name, _)| name.clone()).collect()
    }

    /// Opens a stream that the user may see in listings or may subscribe to.
    pub fn open_visible<'a>(&'a self, name: &'a str) -> Result<Stream<'a>, Forbidden> {
        if self.session.rights.may_list(name) {
            Ok(self.open_unchecked(name))
        } else {
            self.open_readable(name)
        }
    }

    /// Opens a stream for which the user has the right `subscribe`.
    pub fn open_readable<'a>(&'a self, name: &'a str) -> Result<Stream<'a>, Forbidden> {
        let stream = self.open_unchecked(name);
        stream.require(TopicRight::Subscribe).map(|()| stream)
    }

    /// Opens a stream for which the user has the right `manage`.
    fn open_managed<'a>(&'a self, name: &'a str) -> Result<ManagedStream<'a>, Forbidden> {
        let stream = self.open_unchecked(name);
        stream.require(TopicRight::Manage).map(|()| ManagedStream(stream))
    }

    fn open_unchecked<'a>(&'a self, name: &'a str) -> Stream<'a> {
        Stream {
            session: &self.session,
            replica: &self.replica,
            name,
        }
    }
}

impl Stream<'_> {
    pub fn name(&self) -> &str {
        self.name
    }

    fn require(&self, right: TopicRight) -> Result<(), Forbidden> {
        self.session.rights.check_topic(right, self.name)
    }

    /// Checks that the user has the right `used.right`, both for the stream and for the subjects in `used`.
    fn require_subjects(&self, used: SubjectUse<'_>) -> Result<(), Forbidden> {
        self.require(used.right)?;
        self.session
            .rights
            .check_subjects(used, &self.replica.state().streams)
    }

    /// Fails unless the user may read `subjects`. `None` means all subjects of the stream.
    fn require_read(&self, subjects: Option<&str>) -> Result<(), Forbidden> {
        self.require_subjects(SubjectUse::read(self.name, subjects))
    }

    fn require_manage(&self, subjects: Option<&str>) -> Result<(), Forbidden> {
        self.require_subjects(SubjectUse::manage(self.name, subjects))
    }

    /// Returns the stream's configuration and its revision.
    fn config(&self) -> Result<(StreamConfig, u64), ApiError> {
        let state = self.replica.state();
        let (stream, topic) = state.stream(self.name).ok_or(ApiError::NO_STREAM)?;
        let settings = topic.settings().cloned().unwrap_or_default();
        let config = StreamConfig::from_definition(&stream.definition).with_settings(&settings);
        Ok((config, stream.revision))
    }

    /// Commits a change, and waits until this node has applied it. Returns the number of deleted messages.
    async fn change(&self, op: StreamOp) -> Result<u64, ApiError> {
        let broker = &self.session.broker;
        let records = vec![broker.stamper().stream_op(self.name, op)];
        let route = Route::Working(Instant::now() + LEADER_TIMEOUT);
        let removed = match ApiError::require_committed(self.session.commit(records, route).await)?[..] {
            [PublishOutcome::TopicChanged { removed }] => removed,
            [PublishOutcome::Sweeping { .. }] | [] | [_, _, ..] => return Err(ApiError::UNKNOWN_RESULT),
            [refusal] => return Err(self.session.refusal(self.name, refusal)),
        };
        // If the wait below fails, report an unknown result rather than a refusal, because the change is already
        // committed.
        let applied = broker.up_to_date_replica(Instant::now() + LEADER_TIMEOUT).await;
        applied.map(|_| removed).map_err(|_| ApiError::UNKNOWN_RESULT)
    }
}
