//! Decides which commands of a socket must wait for which earlier ones. All others run at the same time.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde::Deserialize;
use wiber_protocol::chat::calls::{Call, Order};

use crate::app_port::{
    rights::PERSONAL_PREFIX,
    wire::command::{Request, Rpc},
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Runs alone: a connection token, which changes all rights, or a call whose effects are unknown here.
    Exclusive,
    /// Starts a subscription, or replaces its token.
    Subscribe,
    Unsubscribe,
    Send,
    /// A send that the backend checks first. It may take long, so only the storing of later ones waits for it.
    CheckedSend,
    /// Changes the settings of a row.
    Set,
    Typing,
    /// Moves the read marker to this offset.
    Mark(u64),
    History,
    Presence,
    List,
    Ping,
}

/// What a command reads or changes.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    kind: Kind,
    /// A collision only makes a command wait needlessly.
    channel_hash: u64,
    is_personal: bool,
    /// Whether the command is a subscription that may exceed the user's limit.
    needs_room: bool,
}

/// The arguments of a call that decide its order.
#[derive(Deserialize)]
struct Target {
    channel: String,
    #[serde(default)]
    offset: u64,
}

impl Scope {
    fn new(kind: Kind, channel: &str) -> Self {
        Self {
            kind,
            channel_hash: BuildHasherDefault::<DefaultHasher>::new().hash_one(channel),
            is_personal: channel.starts_with(PERSONAL_PREFIX),
            needs_room: false,
        }
    }

    pub(super) fn of(request: &Request, is_near_limit: bool) -> Self {
        match request {
            Request::Connect(_) | Request::Refresh(_) => Self::new(Kind::Exclusive, ""),
            Request::Subscribe(asked) => Self {
                needs_room: is_near_limit,
                ..Self::new(Kind::Subscribe, &asked.channel)
            },
            Request::SubRefresh(asked) => Self::new(Kind::Subscribe, &asked.channel),
            Request::Unsubscribe(asked) => Self::new(Kind::Unsubscribe, &asked.channel),
            Request::Publish(asked) => Self::new(Kind::Send, &asked.channel),
            Request::Presence(asked) | Request::PresenceStats(asked) => {
                Self::new(Kind::Presence, &asked.channel)
            }
            Request::History(asked) => Self::new(Kind::History, &asked.channel),
            Request::Rpc(call) => Self::of_call(call).unwrap_or_else(|| Self::new(Kind::Exclusive, "")),
            Request::Ping | Request::Send => Self::new(Kind::Ping, ""),
        }
    }

    fn of_call(rpc: &Rpc) -> Option<Self> {
        let (_, rules) = Call::of_users().find(|(call, _)| call.name == rpc.method)?;
        if rules.order == Order::List {
            return Some(Self::new(Kind::List, ""));
        }
        // The call itself reports wrong arguments.
        let Target { channel, offset } = serde_json::from_slice(&rpc.data).ok()?;
        let kind = match rules.order {
            Order::Send => Kind::Send,
            Order::Typing => Kind::Typing,
            Order::Mark => Kind::Mark(offset),
            Order::Set => Kind::Set,
            Order::History => Kind::History,
            Order::Presence => Kind::Presence,
            Order::Alone | Order::List => return None,
        };
        Some(Self::new(kind, &channel))
    }

    /// Returns the scope that a send has with `--app-check`, and `None` for any other command.
    pub(super) fn checked(self) -> Option<Self> {
        (self.kind == Kind::Send).then_some(Self {
            kind: Kind::CheckedSend,
            ..self
        })
    }

    pub(super) fn waits_for(self, earlier: Self) -> bool {
        use Kind::{
            CheckedSend, Exclusive, History, List, Mark, Presence, Send, Set, Subscribe, Typing, Unsubscribe,
        };
        let is_same_channel = self.channel_hash == earlier.channel_hash;
        if earlier.kind == CheckedSend {
            return self.kind == Exclusive;
        }
        let kind = if self.kind == CheckedSend { Send } else { self.kind };
        match (kind, earlier.kind) {
            (Exclusive, _)
            | (_, Exclusive)
            | (Send, Send)
            | (List, Subscribe | Unsubscribe | Send | Mark(_) | Set)
            // An earlier list must show the marker that a send or a read moves, and the rows of a subscription's token.
            | (Unsubscribe | Send | Mark(_) | Set, List) => true,
            (Subscribe, Unsubscribe) if self.needs_room => true,
            // The personal channel must report these changes.
            (Send | Mark(_) | Set, Subscribe) if earlier.is_personal => true,
            // A marker only moves forward, so only a higher offset changes the answer.
            (Mark(offset), Mark(earlier_offset)) => is_same_channel && earlier_offset > offset,
            // A subscription's token grants rights for every command in its channel.
            (Subscribe | Unsubscribe, _)
            | (_, Subscribe | Unsubscribe)
            | (History | Mark(_) | Typing, Send)
            | (Send | Typing, Typing)
            | (Send | Mark(_), Presence)
            | (Set, Set | Send)
            | (Send, Mark(_) | Set) => is_same_channel,
            _ => false,
        }
    }

    /// Returns whether the answer can have hundreds of KiB.
    pub(super) fn is_page(self) -> bool {
        matches!(self.kind, Kind::History | Kind::Presence | Kind::List)
    }

    pub(super) fn may_have_token(self) -> bool {
        matches!(self.kind, Kind::Exclusive | Kind::Subscribe)
    }
}
