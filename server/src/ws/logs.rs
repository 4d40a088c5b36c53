//! The WebSocket `/ws/node/{id}/logs?tail=200`: sends the existing lines at the end of a node's console log, and then
//! each new line.

use std::{io, time::Duration};

use async_stream::stream;
use axum::{extract::State, response::Response};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::{task::spawn_blocking, time::sleep};
use wiber_telemetry::log::{Line, colours_allowed};

use super::{LiveState, Upgrade, heartbeat::Heartbeat, json};
use crate::{
    connections::Waiting,
    request::{ApiError, PathOf, QueryOf, from_params},
    tail::{NewLines, Tail},
};

/// The pause between two checks of the log file for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The default of `tail`: the number of existing lines that are sent before new ones.
const DEFAULT_TAIL: u64 = 200;

#[derive(JsonSchema)]
pub(super) struct LogsQuery {
    /// The number of existing lines that are sent before new ones, at most [`crate::tail::MAX_TAIL_LINES`].
    tail: usize,
    /// Whether to send several lines at a time, in `lines` frames. The first frame then holds all the lines that
    /// already exist.
    batch: bool,
}

from_params!(LogsQuery {
    tail: number().unwrap_or(DEFAULT_TAIL).try_into().unwrap_or(usize::MAX),
    batch: flag(),
} with IGNORES_UNKNOWN);

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[schemars(rename = "LogFrame")]
pub(super) enum Frame {
    Log {
        line: String,
    },
    Info {
        detail: String,
    },
    Error {
        detail: String,
    },
    /// Only with `batch`.
    Lines {
        lines: Vec<String>,
        /// The time zone of the lines.
        utc_offset_min: i32,
    },
    /// The gateway does not have the requested log, so reconnecting does not help. Sent only if `batch` is set.
    Unavailable {
        detail: String,
    },
}

impl LogsQuery {
    fn frames(&self, lines: Vec<String>) -> Vec<Frame> {
        let lines = lines.into_iter().map(json_line_to_text);
        if self.batch {
            vec![Frame::Lines {
                lines: lines.collect(),
                utc_offset_min: wiber_telemetry::log::utc_offset_min(),
            }]
        } else {
            lines.map(|line| Frame::Log { line }).collect()
        }
    }

    fn unavailable(&self, detail: String) -> Frame {
        if self.batch {
            Frame::Unavailable { detail }
        } else {
            Frame::Error { detail }
        }
    }
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(id): PathOf<String>,
    heartbeat: Heartbeat,
    QueryOf(query): QueryOf<LogsQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let known = gateway.supervisor.index_of(&id);
    let path = gateway.data_root.join(&id).join("logs").join("console.log");
    let remote_host = known
        .as_ref()
        .ok()
        .filter(|index| !gateway.supervisor.is_local(**index))
        .map(|index| gateway.supervisor.spec(*index).host);
    let connection = upgrade.connection.clone();
    let frames = stream! {
        // Errors are sent as frames, because a browser cannot read the answer to a rejected upgrade.
        if let Err(error) = known {
            yield json(&query.unavailable(error.detail().to_owned()));
            return;
        }
        if let Some(host) = remote_host {
            yield json(&query.unavailable(format!("{id} runs on {host}, so its log can only be read there.")));
            return;
        }
        let Some(_descriptor) = connection.all.acquire_descriptor().await else {
            yield json(&Frame::Error { detail: "Too many files and connections are open. Try again later.".to_owned() });
            return;
        };
        let charge = |lines: &[String]| connection.charge(lines.iter().map(String::len).sum());
        let opened = {
            let path = path.clone();
            run_blocking(move || Tail::open(&path, query.tail)).await
        };
        let (mut tail, last) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                yield json(&Frame::Error { detail: format!("Cannot read {}: {error}.", path.display()) });
                return;
            }
        };
        if !tail.exists() {
            yield json(&Frame::Info { detail: format!("{id} has not printed anything yet.") });
        }
        let waiting = charge(&last);
        for frame in query.frames(last) {
            yield json(&frame);
        }
        drop(waiting);
        loop {
            let polled = run_blocking(move || tail.poll().map(|new| (tail, new))).await;
            let NewLines { lines, has_more } = match polled {
                Ok((same, new)) => {
                    tail = same;
                    new
                }
                Err(error) => {
                    yield json(&Frame::Error { detail: format!("Cannot read {}: {error}.", path.display()) });
                    return;
                }
            };
            if !lines.is_empty() {
                let _waiting = charge(&lines);
                for frame in query.frames(lines) {
                    yield json(&frame);
                }
            }
            if !has_more {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    heartbeat
        .apply_to(sockets)
        .accept(upgrade, Waiting::Dashboard, frames)
}

/// Converts a line of `--log-format json` to text. Returns other lines unchanged.
fn json_line_to_text(line: String) -> String {
    let Some(parsed) = Line::parse_json(&line) else {
        return line;
    };
    let mut text = String::new();
    parsed.render(colours_allowed(), &mut text);
    text.trim_end().to_owned()
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
