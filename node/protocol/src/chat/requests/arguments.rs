//! Reads a request from its name and its arguments in JSON, for the users' port and for the line `CALL`.

use serde::Deserialize;

use super::{
    Action, Amendment, DEFAULT_MESSAGES, MessagesQuery, Request, Window, backend_arguments,
    json::parse_arguments,
};
use crate::{
    chat::{data::Data, message::Reacted, raw::RawJson},
    line::LineError,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    channel: String,
    offset: u64,
    id: String,
    data: RawJson,
    encoding: Option<String>,
    seen: Option<u64>,
    epoch: Option<String>,
    user: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct React {
    channel: String,
    offset: u64,
    id: String,
    key: String,
    on: Option<bool>,
    seen: Option<u64>,
    epoch: Option<String>,
    user: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Messages {
    channel: String,
    limit: Option<u64>,
    before: Option<u64>,
    after: Option<u64>,
    around: Option<u64>,
    epoch: Option<String>,
    user: Option<String>,
}

type Parsed = Result<Request, Box<dyn std::error::Error>>;

fn edit(json: &[u8]) -> Parsed {
    let call: Edit = parse_arguments(json)?;
    Ok(Request::Amend(Amendment {
        action: Action::Edit(Data::from_json(call.data.get(), call.encoding.as_deref())?),
        channel: call.channel,
        offset: call.offset,
        person: call.user,
        id: call.id,
        seen: call.seen,
        epoch: call.epoch.unwrap_or_default(),
        user: None,
    }))
}

fn react(json: &[u8]) -> Parsed {
    let call: React = parse_arguments(json)?;
    Ok(Request::Amend(Amendment {
        action: Action::React(Reacted {
            key: call.key,
            on: call.on.unwrap_or(true),
        }),
        channel: call.channel,
        offset: call.offset,
        person: call.user,
        id: call.id,
        seen: call.seen,
        epoch: call.epoch.unwrap_or_default(),
        user: None,
    }))
}

fn messages(json: &[u8]) -> Parsed {
    let call: Messages = parse_arguments(json)?;
    let query = MessagesQuery {
        window: Window::from_keys(call.before, call.after, call.around).map_err(LineError::reason)?,
        limit: call.limit.unwrap_or(DEFAULT_MESSAGES),
        epoch: call.epoch.unwrap_or_default(),
        ..MessagesQuery::new(&call.channel)
    };
    Ok(Request::Messages(match call.user {
        Some(person) => query.seen_by(&person),
        None => query,
    }))
}

impl Request {
    /// Returns `None` for an unknown `name`, and the reason for wrong arguments. The key `user` names the person for whom
    /// the backend acts.
    pub fn from_json(name: &str, arguments: &[u8]) -> Option<Result<Self, String>> {
        let parsed = match name {
            "edit" => edit(arguments),
            "react" => react(arguments),
            "messages" => messages(arguments),
            _ => return backend_arguments::parse(name, arguments),
        };
        Some(parsed.map_err(|error| error.to_string()))
    }
}
