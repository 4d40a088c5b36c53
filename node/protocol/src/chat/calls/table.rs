//! The table of the calls that have a name.

use serde::de::DeserializeOwned;

use super::{
    Asked, Asker, ChatChanged, Reported, Request, RoomData, Stored, Unfit, UnreadTotal,
    arguments::{self as args, Arguments},
};
use crate::chat::{
    export::ExportPage,
    import::ImportSummary,
    message::MessagePage,
    rooms::{BlockPage, Right},
};

/// Error texts are truncated to this length, because they can quote the client's input.
const MAX_ERROR_CHARS: usize = 200;

const SUB: Option<Right> = Some(Right::Subscribe);
const PUB: Option<Right> = Some(Right::Publish);
const HST: Option<Right> = Some(Right::History);

pub static CALLS: &[Call] = &[
    call::<args::Send>("send").for_users(PUB, Rate::Messages, Order::Send),
    call::<args::Edit>("edit")
        .for_claim(PUB, Rate::Messages, Order::Send)
        .for_backend::<Stored>(
            Role::OperateWithoutUser,
            "edit_message",
            "Replace the data of a message",
        ),
    call::<args::React>("react")
        .for_claim(PUB, Rate::Messages, Order::Send)
        .for_backend::<Stored>(
            Role::Publish,
            "react_to_message",
            "Add a reaction, or take it back",
        ),
    call::<args::Read>("read").for_users(SUB, Rate::Reads, Order::Mark),
    call::<args::Conversations>("conversations").for_users(None, Rate::Reads, Order::List),
    call::<args::Conversation>("conversation").for_users(SUB, Rate::Reads, Order::Alone),
    call::<args::Messages>("messages")
        .for_users(HST, Rate::Reads, Order::History)
        .for_backend::<MessagePage>(Role::Publish, "call_messages", "Read messages"),
    call::<args::History>("history").for_users(HST, Rate::Reads, Order::History),
    call::<args::Types>("typing").for_users(PUB, Rate::Typing, Order::Typing),
    call::<args::Participants>("participants").for_claim(None, Rate::Reads, Order::Presence),
    call::<args::Set>("set")
        .for_claim(SUB, Rate::Messages, Order::Set)
        .for_backend::<ChatChanged>(
            Role::Publish,
            "set_chat",
            "Mute or hide a person's row, or keep data for it",
        ),
    call::<args::Leave>("leave").for_claim(None, Rate::Messages, Order::Alone),
    call::<args::Block<true>>("block").for_claim(None, Rate::Messages, Order::Alone),
    call::<args::Block<false>>("unblock").for_claim(None, Rate::Messages, Order::Alone),
    call::<args::Blocks>("blocks")
        .for_claim(None, Rate::Reads, Order::List)
        .for_backend::<BlockPage>(Role::Publish, "call_blocks", "List whom a user blocks"),
    call::<args::NewReport>("report")
        .for_claim(SUB, Rate::Messages, Order::History)
        .for_backend::<Reported>(Role::Operate, "report_message", "Report a message"),
    call::<args::Delete>("delete").for_claim(SUB, Rate::Messages, Order::Alone),
    call::<args::Room>("room").for_backend::<RoomData>(Role::Publish, "call_room", "Read the data of a room"),
    call::<args::SetRoom>("set_room").for_backend::<ChatChanged>(
        Role::Operate,
        "call_set_room",
        "Give a room data",
    ),
    call::<args::Total>("unread_total").for_backend::<UnreadTotal>(
        Role::Publish,
        "call_unread_total",
        "Count a user's unread messages",
    ),
    call::<args::Export>("export").for_backend::<ExportPage>(
        Role::Operate,
        "call_export",
        "Export conversations and rooms",
    ),
    call::<args::Import>("import").for_backend::<ImportSummary>(
        Role::Operate,
        "import_chats",
        "Import conversations and rooms",
    ),
];

/// A row of [`CALLS`].
pub struct Call {
    pub name: &'static str,
    /// `None` if the users' port lacks the call.
    pub users: Option<ForUsers>,
    /// `None` if the line `CALL` and HTTP lack the call.
    pub backend: Option<ForBackend>,
    #[cfg(feature = "schema")]
    pub arguments: fn(&mut schemars::SchemaGenerator) -> schemars::Schema,
    parse: fn(&[u8], Asker<'_>) -> Result<Asked, Unfit>,
}

#[derive(Clone, Copy)]
pub struct ForUsers {
    /// Whether the token's claim `calls` must name the call.
    pub needs_claim: bool,
    /// What the user's tokens must grant in a channel that is no room.
    pub right: Option<Right>,
    pub rate: Rate,
    pub order: Order,
}

/// The user's limit towards which a call counts.
#[derive(Clone, Copy)]
pub enum Rate {
    Messages,
    Typing,
    Reads,
}

/// What a call reads or changes. That decides for which earlier commands of its socket it waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Alone,
    Send,
    Set,
    Typing,
    Mark,
    History,
    Presence,
    List,
}

#[derive(Clone, Copy)]
pub struct ForBackend {
    pub role: Role,
    /// The name of the function in generated clients.
    pub operation: &'static str,
    pub summary: &'static str,
    #[cfg(feature = "schema")]
    pub answer: fn(&mut schemars::SchemaGenerator) -> schemars::Schema,
}

/// The role that a call needs over HTTP. What needs `operate` is audited.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Publish,
    /// `publish` is enough if the call names a `user`.
    OperateWithoutUser,
    Operate,
}

#[cfg(feature = "schema")]
use schemars::JsonSchema as Described;
#[cfg(not(feature = "schema"))]
use std::any::Any as Described;

const fn call<A: Arguments + Described>(name: &'static str) -> Call {
    Call {
        name,
        users: None,
        backend: None,
        #[cfg(feature = "schema")]
        arguments: A::json_schema,
        parse: |json, asker| parse_arguments::<A>(json).map_err(Unfit::Arguments)?.ask(asker),
    }
}

/// Reads the arguments of a call. An error begins with the key that is wrong.
pub fn parse_arguments<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    // `serde` would take the items of an array for the fields.
    if json.trim_ascii_start().starts_with(b"[") {
        return Err("expected an object, not an array".to_owned());
    }
    serde_json::from_slice(json).map_err(|error| {
        let located =
            serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(json));
        let text = match located {
            Err(located) if error.to_string().starts_with("invalid") => located.to_string(),
            _ => error.to_string(),
        };
        format!("{text:.MAX_ERROR_CHARS$}")
    })
}

impl Call {
    const fn for_users(mut self, right: Option<Right>, rate: Rate, order: Order) -> Self {
        self.users = Some(ForUsers {
            needs_claim: false,
            right,
            rate,
            order,
        });
        self
    }

    const fn for_claim(mut self, right: Option<Right>, rate: Rate, order: Order) -> Self {
        self.users = Some(ForUsers {
            needs_claim: true,
            right,
            rate,
            order,
        });
        self
    }

    #[cfg_attr(
        not(feature = "schema"),
        expect(
            clippy::extra_unused_type_parameters,
            reason = "only the schema names the answer"
        )
    )]
    const fn for_backend<R: Described>(
        mut self,
        role: Role,
        operation: &'static str,
        summary: &'static str,
    ) -> Self {
        self.backend = Some(ForBackend {
            role,
            operation,
            summary,
            #[cfg(feature = "schema")]
            answer: schemars::SchemaGenerator::subschema_for::<R>,
        });
        self
    }

    pub fn of_users() -> impl Iterator<Item = (&'static Self, ForUsers)> {
        CALLS.iter().filter_map(|call| Some((call, call.users?)))
    }

    pub fn of_backend() -> impl Iterator<Item = (&'static Self, ForBackend)> {
        CALLS.iter().filter_map(|call| Some((call, call.backend?)))
    }

    /// Reads the call's arguments from JSON.
    pub fn ask(&self, json: &[u8], asker: Asker<'_>) -> Result<Asked, Unfit> {
        (self.parse)(json, asker)
    }

    /// Reads the arguments of one of [`Self::of_backend`].
    pub fn ask_as_backend(&self, json: &[u8]) -> Result<Request, Unfit> {
        match self.ask(json, Asker::Backend)? {
            Asked::Request(request) => Ok(request),
            Asked::Message(_) | Asked::Typing(_) => Err(Unfit::Denied),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_call_takes_an_array_for_its_arguments() {
        for call in CALLS {
            let Err(unfit) = call.ask(br#" ["ada"]"#, Asker::Backend) else {
                panic!("{} takes an array", call.name);
            };
            assert!(unfit.to_string().contains("expected an object"), "{unfit}");
        }
    }
}
