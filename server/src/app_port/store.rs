//! The app port's only access to the cluster. **Each method takes the user**, and first checks that user's limits and
//! rights.

mod headroom;
mod health;
mod queue_check;
mod reading;
mod writing;

use std::{collections::HashSet, fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use wiber_client::{Client, Consistency, ReadError};
use wiber_net::accept::LogInterval;
use wiber_protocol::{conversation::sorted_topic, denial, jobs::QUEUE_GROUP};

pub(super) use self::reading::{Following, OpenedBy, Start, size_of_body};
use self::{
    headroom::{FreeCapacity, Headroom},
    health::Failures,
    queue_check::QueueCheck,
};
use super::{
    limits::RefusingRateLimit,
    refusal::Refusal,
    rights::{PERSONAL_PREFIX, Right},
    user::User,
};
use crate::{
    app_figures::{AppFigures, Cause},
    cluster::Cluster,
    messages::Messages,
    people::{Admission, Attendance, NotAdmitted, People, PresenceGuard, SocketIdentity},
};

/// Maximum number of topics in the cache `plain_topics`. For a topic that does not fit, the gateway asks the cluster at
/// each use.
const MAX_KNOWN_TOPICS: usize = 20_000;
/// Maximum number of concurrent strong reads for users. A node answers the reads of a connection one after the other,
/// even if their callers have given up. So the backend's reads queue behind the users' reads, and this limit keeps that
/// wait short.
const MAX_STRONG_READS: usize = 4;
const MAX_LOCAL_READS: usize = 16;
/// A read is refused if it waits longer than this for a concurrency permit. The client's SDK would time out before the
/// answer arrived.
const READ_PERMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a list of present clients. A larger list is refused, because Python's SDK would close the socket.
const MAX_PRESENCE_BYTES: usize = 512 << 10;
/// The bytes that one client takes up in a channel's presence list, not counting its name and `info`.
const CLIENT_BYTES: usize = 100;
/// The health check waits this long, which is more than an election takes.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Store {
    messages: Messages,
    client: Client,
    people: People,
    headroom: Mutex<Headroom>,
    cluster: Cluster,
    figures: Arc<AppFigures>,
    failures: Mutex<Failures>,
    recovery_needs_history: bool,
    queue_check: QueueCheck,
    strong_turns: Semaphore,
    local_turns: Semaphore,
    /// A cache of the topics that exist and are not queues. [`Self::review_queues`] clears it.
    plain_topics: Mutex<HashSet<String>>,
    queues: Mutex<Arc<HashSet<String>>>,
    logged: Mutex<LogInterval>,
}

impl Store {
    pub(super) fn new(
        messages: Messages,
        client: Client,
        people: People,
        cluster: Cluster,
        figures: Arc<AppFigures>,
        recovery_needs_history: bool,
    ) -> Self {
        Self {
            queue_check: QueueCheck::start(client.clone()),
            messages,
            client,
            people,
            cluster,
            figures,
            recovery_needs_history,
            failures: Mutex::default(),
            strong_turns: Semaphore::new(MAX_STRONG_READS),
            local_turns: Semaphore::new(MAX_LOCAL_READS),
            headroom: Mutex::default(),
            plain_topics: Mutex::default(),
            queues: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    /// Checks that no operator has removed the user since `issued_s`, the issue time of the user's token.
    pub(super) async fn admit(&self, user: &User, issued_s: Option<i64>) -> Result<Admission, Refusal> {
        self.people
            .admit(user.name(), issued_s)
            .await
            .map_err(|why| match why {
                NotAdmitted::Removed => Refusal::USER_REMOVED,
                NotAdmitted::Unavailable => Refusal::UNAVAILABLE,
            })
    }

    /// Returns whether the gateway reaches a majority of the nodes. Without a majority, no user can connect.
    pub(super) async fn is_ready(&self) -> bool {
        // Any strong read needs a majority, so make an arbitrary one: ask whether the user `-` was removed. Concurrent
        // checks share this read.
        matches!(
            timeout(READY_TIMEOUT, self.client.removal_of("-")).await,
            Ok(Ok(_))
        )
    }

    pub(super) fn is_removed(&self, admission: &Admission) -> bool {
        self.people.is_removed(admission)
    }

    /// Makes the gateway follow presence and typing for a socket.
    pub(super) async fn attend(&self) -> Attendance {
        self.people.attend().await
    }

    /// Adds a subscriber to the channel's presence list, but only if that user has the right to see the list.
    pub(super) fn join_presence(&self, user: &User, channel: &str) -> Option<PresenceGuard> {
        user.may(Right::Presence, channel)
            .then(|| self.people.join(channel, &user.who()))
    }

    pub(super) async fn presence(
        &self,
        user: &User,
        channel: &str,
    ) -> Result<Vec<Arc<SocketIdentity>>, Refusal> {
        self.authorize(user, RefusingRateLimit::Reads, Right::Presence, channel)
            .await?;
        let present = self.people.presence(channel);
        let size = |who: &Arc<SocketIdentity>| {
            CLIENT_BYTES + who.user.len() + who.info.as_ref().map_or(0, String::len)
        };
        let sizes: Vec<_> = present.iter().map(size).collect();
        let bytes = sizes.iter().sum();
        if bytes > MAX_PRESENCE_BYTES {
            reading::throttle_records(user, vec![bytes]).await;
            return Err(Refusal::over_limit(
                Cause::Size,
                "too many clients are present to list them: use presence_stats",
            ));
        }
        reading::throttle_records(user, sizes).await;
        Ok(present)
    }

    /// Returns the numbers of present clients and users.
    pub(super) async fn presence_stats(&self, user: &User, channel: &str) -> Result<[usize; 2], Refusal> {
        self.authorize(user, RefusingRateLimit::Reads, Right::Presence, channel)
            .await?;
        Ok(self.people.presence_counts(channel))
    }

    pub(super) async fn typing(&self, user: &User, channel: &str, json: &str) -> Result<(), Refusal> {
        self.authorize(user, RefusingRateLimit::Typing, Right::Publish, channel)
            .await?;
        self.people.typing(channel, &user.who(), json);
        Ok(())
    }

    /// Returns the names of the cluster's queues. Called periodically, because a topic can become a queue while users
    /// are subscribed to it.
    pub(super) async fn review_queues(&self, has_users: bool) -> Arc<HashSet<String>> {
        *self.plain_topics.lock() = HashSet::new();
        if has_users && let Ok(queues) = self.list_queues().await {
            let queues = Arc::new(queues);
            self.queues.lock().clone_from(&queues);
            return queues;
        }
        Arc::default()
    }

    async fn authorize(
        &self,
        user: &User,
        rate: RefusingRateLimit,
        right: Right,
        channel: &str,
    ) -> Result<(), Refusal> {
        user.try_consume(rate)?;
        self.check_right(user, right, channel).await
    }

    async fn check_right(&self, user: &User, right: Right, channel: &str) -> Result<(), Refusal> {
        if !user.may(right, channel) {
            return Err(sorted_topic(channel).map_or(Refusal::DENIED, |_| Refusal::UNSORTED_CONVERSATION));
        }
        let is_allowed = channel.starts_with(PERSONAL_PREFIX)
                // Bypass the cache for a history request. `is_queue` is a strong read, so the request then fails if the
                // cluster has no majority. Otherwise it could return an outdated range of offsets.
                || right != Right::History && self.is_cached_non_queue(channel)
                || !self
                    .queue_check
                    .is_queue(channel)
                    .await
                    .map_err(|error| self.read_error_refusal(&error))?;
        is_allowed.then_some(()).ok_or(Refusal::DENIED)
    }

    /// Returns `None` if no voter reports its status.
    fn free_capacity(&self) -> Option<FreeCapacity> {
        let (reported, voters) = self.cluster.map_live_voters(FreeCapacity::from_status);
        FreeCapacity::of_majority(reported, voters)
    }

    async fn acquire_read_permit(&self, consistency: Consistency) -> Result<SemaphorePermit<'_>, Refusal> {
        let turns = match consistency {
            Consistency::Strong => &self.strong_turns,
            Consistency::Local => &self.local_turns,
        };
        let turn = timeout(READ_PERMIT_TIMEOUT, turns.acquire())
            .await
            .ok()
            .and_then(Result::ok);
        turn.ok_or_else(|| {
            self.log_and_refuse(&"users read faster than the nodes answer", Refusal::UNAVAILABLE)
        })
    }

    async fn list_queues(&self) -> Result<HashSet<String>, Refusal> {
        let groups = Box::pin(self.client.groups(None))
            .await
            .map_err(|error| self.read_error_refusal(&error))?;
        Ok(groups
            .into_iter()
            .filter(|line| line.group == QUEUE_GROUP)
            .map(|line| line.topic)
            .collect())
    }

    fn is_cached_non_queue(&self, topic: &str) -> bool {
        self.plain_topics.lock().contains(topic)
    }

    /// Remembers that `topic` is not a queue. Call this only on a fresh answer from the cluster, never on a cache hit,
    /// which could keep an outdated entry alive.
    fn cache_non_queue(&self, topic: &str) {
        let mut topics = self.plain_topics.lock();
        if topics.len() < MAX_KNOWN_TOPICS {
            topics.insert(topic.to_owned());
        }
    }

    fn read_error_refusal(&self, error: &ReadError) -> Refusal {
        match error {
            ReadError::Rejected(_) => self.rejection_refusal(error),
            ReadError::OffsetOutOfRange { .. } => Refusal::UNRECOVERABLE,
            ReadError::Unavailable(_) => self.log_and_refuse(error, Refusal::UNAVAILABLE),
        }
    }

    /// Translates a node's refusal. It is temporary if the cluster lacks room or refuses the gateway's password, because
    /// the same request succeeds once that has passed.
    fn rejection_refusal(&self, error: &dyn Display) -> Refusal {
        let text = error.to_string();
        let refusal = match text.trim_start_matches("ERR ").split_once(' ') {
            Some(("not_marked", reason)) if reason.contains("disk is full") => Refusal::DISK_FULL,
            Some(("not_marked", reason)) if reason.contains("raise limits.") => Refusal::CLUSTER_LIMIT,
            Some(("too_many_tracked", _)) => Refusal::CLUSTER_LIMIT,
            _ if denial::is_of_connection(&text) => Refusal::UNAVAILABLE,
            _ => Refusal::not_available("the cluster refuses this; the gateway's log says why"),
        };
        self.log_and_refuse(error, refusal)
    }

    /// Logs `error` for the operator, and returns `refusal`. The error may contain details that a user must not see, such as
    /// the addresses of nodes.
    fn log_and_refuse(&self, error: &dyn Display, refusal: Refusal) -> Refusal {
        if self.logged.lock().has_passed(Instant::now()) {
            tracing::warn!("a request on the port for applications' users failed: {error}");
        }
        refusal
    }
}
