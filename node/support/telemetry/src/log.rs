//! Defines log lines, formats them as text or JSON, and queues them for output.

mod event;
mod json;
pub mod queue;
mod text;

use std::{borrow::Cow, env, io::IsTerminal};

use serde_json::Value;
use tracing::Level;

pub use self::text::{date, render_date, utc_offset_min};

pub(crate) const AUDIT_TARGET: &str = "audit";

/// Maximum number of characters of a log message or a field's value. A longer text is cut and ends in an ellipsis.
const MAX_TEXT_CHARS: usize = 1_000;

/// The value of `--log-format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// A log line before it is formatted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub at_us: i64,
    pub level: Level,
    pub target: String,
    pub message: String,
    /// The names and values of the event's fields, in their original order.
    pub fields: Vec<(Cow<'static, str>, Value)>,
    /// Whether the line is highlighted because it is important, such as the line about a new leader.
    pub emphasis: bool,
    /// How many events from the same call site were suppressed since that call site last logged a line.
    pub omitted: u64,
}

impl Line {
    pub fn is_audit(&self) -> bool {
        self.target == AUDIT_TARGET
    }
}

/// Cuts a text at [`MAX_TEXT_CHARS`].
pub(crate) fn truncate_text(text: &str) -> String {
    match text.char_indices().nth(MAX_TEXT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns false if the user has turned colours off with `NO_COLOR`.
pub fn colours_allowed() -> bool {
    env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns whether colours are allowed and `output` is a terminal that can show them.
pub fn shows_colours(output: &impl IsTerminal) -> bool {
    colours_allowed() && output.is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb")
}
