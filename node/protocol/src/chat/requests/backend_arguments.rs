//! Reads the JSON of the calls in which the backend must name a person or a queue, or that only the backend has.

use serde::{Deserialize, Deserializer};

use super::{Report, Request, Setting, json::parse_arguments};
use crate::chat::{
    calls::Caller,
    import::ImportLines,
    labels::{Json, SettingsChange},
    raw::RawJson,
    rooms::DEFAULT_PAGE,
};

/// The arguments of `set`. A user leaves `user` out, here and in the other calls.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Set {
    channel: String,
    user: Option<String>,
    muted: Option<bool>,
    hidden: Option<bool>,
    #[serde(default, deserialize_with = "given")]
    #[expect(clippy::option_option, reason = "`null` removes the value")]
    own: Option<Option<Json>>,
}

#[expect(clippy::option_option, reason = "`null` removes the value")]
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<Json>>, D::Error> {
    Option::deserialize(from).map(Some)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Blocks {
    user: Option<String>,
    after: Option<String>,
    limit: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewReport {
    channel: String,
    offset: u64,
    reason: String,
    epoch: Option<String>,
    user: Option<String>,
    queue: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Room {
    room: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetRoom {
    room: String,
    #[serde(deserialize_with = "Option::deserialize")]
    data: Option<Json>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Total {
    user: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Export {
    user: Option<String>,
    after: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Import {
    lines: RawJson,
    #[serde(default)]
    dry_run: bool,
}

/// Returns `None` for an unknown `name`. A missing `user` or `queue` is empty in the request.
pub(super) fn parse(name: &str, json: &[u8]) -> Option<Result<Request, String>> {
    Some(match name {
        "set" => parse_arguments(json).map(|call: Set| {
            Request::Set(Setting {
                caller: Caller::for_backend(&call.user.unwrap_or_default(), &call.channel),
                channel: call.channel,
                change: SettingsChange {
                    muted: call.muted,
                    hidden: call.hidden,
                    own: call.own,
                },
            })
        }),
        "blocks" => parse_arguments(json).map(|call: Blocks| Request::Blocks {
            person: call.user.unwrap_or_default(),
            after: call.after,
            limit: call.limit.unwrap_or(DEFAULT_PAGE),
        }),
        "report" => parse_arguments(json).map(|call: NewReport| {
            Request::Report(Report {
                caller: Caller::for_backend(&call.user.unwrap_or_default(), &call.channel),
                queue: call.queue.unwrap_or_default(),
                channel: call.channel,
                offset: call.offset,
                epoch: call.epoch.unwrap_or_default(),
                reason: call.reason,
            })
        }),
        "room" => parse_arguments(json).map(|call: Room| Request::RoomData(call.room)),
        "set_room" => parse_arguments(json).map(|SetRoom { room, data }| Request::SetRoomData { room, data }),
        "unread_total" => parse_arguments(json).map(|call: Total| Request::UnreadTotal(call.user)),
        "export" => parse_arguments(json).map(|call: Export| Request::Export {
            person: call.user,
            after: call.after,
        }),
        "import" => parse_arguments(json).and_then(|call: Import| {
            let lines = ImportLines::lines_from_json(call.lines.get()).ok_or("`lines` must be an array")?;
            Ok(Request::ImportLines(ImportLines {
                lines,
                is_dry_run: call.dry_run,
            }))
        }),
        _ => return None,
    })
}
