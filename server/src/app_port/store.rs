//! The app port's only access to the cluster. **Each method takes the user**, and first checks that user's limits and
//! rights. For a call, [`admit_call`] does that.

mod calls;
mod checking;
mod headroom;
mod health;
mod reading;
mod reporting;
mod rooms;
mod writing;

use std::{fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use wiber_client::{Client, calls::CallError};
use wiber_net::accept::LogInterval;
use wiber_protocol::chat::{
    calls::{self as chat_calls, Caller, Declined, Request, Response, Typing},
    data::InvalidData,
    labels::Json,
    op::ChatRefusal,
    portable::{NotPortable, check_portable},
};

pub(super) use self::{
    calls::admit_call,
    reading::{Following, OpenedBy, size_of_body},
};
use self::{
    headroom::{FreeCapacity, Headroom},
    health::Failures,
};
use super::{
    check::Check, limits::RefusingRateLimit, refusal::Refusal, rights::Right, room_followers::RoomFollowers,
    user::User, warnings::tell_of_refused_token,
};
use crate::{
    app_figures::{AppFigures, Cause},
    app_queue::{AppQueueBegun, await_position},
    cluster::Cluster,
    messages::Messages,
    people::{Admission, Attendance, NotAdmitted, People, PresenceGuard, SocketIdentity},
};

/// How many reads, and how many changes, the nodes get at once. A call that finds no place within `MAX_WAIT_FOR_PLACE`
/// is refused, so that an overload does not grow into timeouts.
const MAX_RUNNING_CALLS: usize = 3_072;
const MAX_WAIT_FOR_PLACE: Duration = Duration::from_millis(500);
/// A call ends after this time, because an SDK drops its socket if a command takes 5 s.
const CALL_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Maximum size of a list of present clients. A larger list is refused, because Python's SDK would close the socket.
const MAX_PRESENCE_BYTES: usize = 512 << 10;
/// The bytes that one client takes up in a channel's presence list, not counting its name and `info`.
const CLIENT_BYTES: usize = 100;
const MAX_TYPING_BYTES: usize = 1 << 10;

/// A channel in a request that the gateway serves by itself.
#[derive(Clone, Copy)]
pub(super) struct Channel<'a> {
    pub name: &'a str,
    /// Whether a running subscription shows that the channel is no queue, room or conversation. Otherwise a node is asked,
    /// so that a removal or a block holds at once.
    pub is_plain: bool,
}

/// What the operator has chosen for the users' requests.
pub(super) struct Policy {
    pub recovery_needs_history: bool,
    pub check: Option<Check>,
    /// The queue for reports.
    pub reports: Option<String>,
}

pub(super) struct Store {
    messages: Messages,
    client: Client,
    pub people: Arc<People>,
    app_queue: AppQueueBegun,
    headroom: Mutex<Headroom>,
    cluster: Cluster,
    figures: Arc<AppFigures>,
    failures: Mutex<Failures>,
    pub policy: Policy,
    /// The places of running reads and of running changes.
    places: [Semaphore; 2],
    pub room_followers: RoomFollowers,
    logged: Mutex<LogInterval>,
    /// For the check's refusals without JSON, which no other failure must hide.
    page_logged: Mutex<LogInterval>,
}

impl Store {
    pub(super) fn new(
        messages: Messages,
        client: Client,
        (people, app_queue): (Arc<People>, AppQueueBegun),
        cluster: Cluster,
        figures: Arc<AppFigures>,
        policy: Policy,
    ) -> Self {
        Self {
            messages,
            client,
            people,
            app_queue,
            cluster,
            figures,
            policy,
            failures: Mutex::default(),
            places: [MAX_RUNNING_CALLS; 2].map(Semaphore::new),
            headroom: Mutex::default(),
            room_followers: RoomFollowers::default(),
            logged: Mutex::default(),
            page_logged: Mutex::default(),
        }
    }

    /// Checks that no operator has removed the user since `issued_s`, the issue time of the user's token.
    pub(super) async fn admit(&self, user: &User, issued_s: Option<i64>) -> Result<Admission, Refusal> {
        // An earlier message would get no job.
        if !await_position(&self.app_queue, MAX_WAIT_FOR_PLACE).await {
            return Err(Refusal::UNAVAILABLE);
        }
        let _place = self.place_for_call(false).await?;
        self.people
            .admit(user.name(), issued_s)
            .await
            .map_err(|why| match why {
                NotAdmitted::Removed => {
                    tell_of_refused_token("it is from before its user's removal, or has no `iat`");
                    Refusal::USER_REMOVED
                }
                NotAdmitted::Unavailable => Refusal::UNAVAILABLE,
            })
    }

    pub(super) fn is_stale(&self) -> bool {
        self.people.is_stale()
    }

    pub(super) fn is_removed(&self, admission: &Admission) -> bool {
        self.people.is_removed(admission)
    }

    /// Makes the gateway follow presence and typing for a socket.
    pub(super) async fn attend(&self) -> Attendance {
        self.people.attend().await
    }

    /// Adds a subscriber to the channel's presence list. The user must have the right to see that list.
    pub(super) fn join_presence(&self, user: &User, channel: &str) -> PresenceGuard {
        self.people.join(channel, &user.who())
    }

    pub(super) async fn presence(
        &self,
        user: &User,
        channel: Channel<'_>,
    ) -> Result<Vec<Arc<SocketIdentity>>, Refusal> {
        self.authorize_presence(user, channel).await?;
        let present = self.people.presence(channel.name);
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
    pub(super) async fn presence_stats(
        &self,
        user: &User,
        channel: Channel<'_>,
    ) -> Result<[usize; 2], Refusal> {
        self.authorize_presence(user, channel).await?;
        Ok(self.people.presence_counts(channel.name))
    }

    /// `is_plain` is as in [`Channel`].
    pub(super) async fn typing(&self, user: &User, typing: Typing, is_plain: bool) -> Result<(), Refusal> {
        let bytes = typing.data.as_ref().map_or(0, Json::counted_bytes);
        let json = typing.data.as_ref().map_or("{}", Json::as_str);
        let portable = check_portable(json.as_bytes());
        if portable == Err(NotPortable::KeyTwice) {
            return Err(InvalidData::KeyTwice.into());
        } else if bytes > MAX_TYPING_BYTES || portable.is_err() {
            return Err(Refusal::over_limit(
                Cause::Size,
                "`data` has at most 1024 bytes and 64 levels",
            ));
        }
        let channel = Channel {
            name: &typing.channel,
            is_plain,
        };
        self.authorize(typing.caller, Right::Publish, channel).await?;
        self.people.typing(channel.name, &user.who(), json);
        Ok(())
    }

    async fn authorize_presence(&self, user: &User, channel: Channel<'_>) -> Result<(), Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        let caller = caller(user, Right::Presence, channel.name)?;
        self.authorize(caller, Right::Presence, channel).await
    }

    /// Checks a request that the gateway serves by itself.
    async fn authorize(&self, caller: Caller, right: Right, channel: Channel<'_>) -> Result<(), Refusal> {
        if channel.is_plain {
            return caller.is_granted.then_some(()).ok_or(Refusal::DENIED);
        }
        self.open(channel.name, (caller, right), None).await.map(drop)
    }

    /// Returns `None` if no voter reports its status.
    fn free_capacity(&self) -> Option<FreeCapacity> {
        let (reported, voters) = self.cluster.map_live_voters(FreeCapacity::from_status);
        FreeCapacity::of_majority(reported, voters)
    }

    async fn place_for_call(&self, is_change: bool) -> Result<SemaphorePermit<'_>, Refusal> {
        let place = timeout(MAX_WAIT_FOR_PLACE, self.places[usize::from(is_change)].acquire()).await;
        (place.ok().and_then(Result::ok)).ok_or_else(|| {
            self.log_and_refuse(&"users call faster than the nodes answer", Refusal::OVERLOADED)
        })
    }

    async fn request<T>(
        &self,
        request: Request,
        began: Instant,
        cost: &mut u64,
        pick: impl FnOnce(Response) -> Option<T>,
    ) -> Result<T, Refusal> {
        let _place = self.place_for_call(request.is_change()).await?;
        let result = Box::pin(self.client.call(request, began + CALL_TIMEOUT, cost, pick)).await;
        result.map_err(|error| self.call_refusal(&error))
    }

    /// Translates the failure of a request. It is temporary if the cluster lacks room or refuses the gateway's password,
    /// because the same request succeeds once that has passed.
    fn call_refusal(&self, error: &CallError) -> Refusal {
        use chat_calls::Cause as Why;
        let refusal = match error.cause() {
            Some(Why::Declined(cause)) => return self.declined(cause),
            Some(Why::IdConflict) => return Refusal::bad_request("this `id` was used for another message"),
            Some(Why::TooLarge { max_bytes }) => return too_large(max_bytes),
            Some(Why::TopicFull) => return Refusal::over_limit(Cause::Size, "the channel is full"),
            Some(Why::IdExpired) => Refusal::OUTCOME_UNKNOWN,
            Some(Why::TooManyTopics { .. }) => Refusal::TOO_MANY_TOPICS,
            Some(Why::DiskFull) => Refusal::DISK_FULL,
            Some(Why::ClusterLimit) => Refusal::CLUSTER_LIMIT,
            Some(Why::NoMemory) => Refusal::NO_MEMORY,
            Some(Why::Unauthorized) | None => Refusal::UNAVAILABLE,
            Some(_) => refused_by_cluster(),
        };
        self.log_and_refuse(error, refusal)
    }

    fn declined(&self, cause: Declined) -> Refusal {
        match cause {
            Declined::Denied | Declined::ForeignMessage | Declined::NotARoom | Declined::DeleteDenied => {
                Refusal::DENIED
            }
            Declined::NoSuchMessage | Declined::NoSuchChat => Refusal::bad_request(&cause.to_string()),
            Declined::Refused(ChatRefusal::TooManyRows) => {
                self.log_and_refuse(&cause, Refusal::CLUSTER_LIMIT)
            }
            Declined::Refused(_) | Declined::TooManyReactions => {
                Refusal::over_limit(Cause::Size, &cause.to_string())
            }
            Declined::LostPosition => Refusal::LOST_POSITION,
            Declined::CannotTell => Refusal::CANNOT_TELL,
            Declined::NeedsSearch => Refusal::too_fast(
                Cause::Reads,
                "looking for earlier copies has used up a user's reads",
            ),
            Declined::NeedsFormat => Refusal::not_available(&cause.to_string()),
            Declined::Overloaded => self.log_and_refuse(&cause, Refusal::OVERLOADED),
            _ => self.log_and_refuse(&cause, Refusal::UNAVAILABLE),
        }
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

fn too_large(max_bytes: u64) -> Refusal {
    Refusal::over_limit(Cause::Size, &format!("a message has at most {max_bytes} bytes"))
}

fn refused_by_cluster() -> Refusal {
    Refusal::not_available("the cluster refuses this; the gateway's log says why")
}

fn caller(user: &User, right: Right, channel: &str) -> Result<Caller, Refusal> {
    Ok(Caller::for_user(user.name(), channel, user.may(right, channel))?)
}
