//! The options for the settings of a topic.

use clap::{Args, builder::BoolishValueParser};
use wiber_client::{Discard, Setting};
use wiber_protocol::quantity;

use crate::when;

#[derive(Clone, Debug, Args)]
pub(super) struct SettingsOptions {
    /// Delete records at this age, such as `1h` or `7d`, or `none`
    #[arg(long, value_name = "TIME", value_parser = age)]
    max_age: Option<Bound>,
    /// The limit of the messages' total size, such as `10MiB`, or `none`
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Bound>,
    /// The limit of the number of records, or `none`
    #[arg(long, value_name = "N", value_parser = count)]
    max_records: Option<Bound>,
    /// At a limit, delete the oldest records or refuse new ones
    #[arg(long, value_name = "old|new", value_parser = discard)]
    discard: Option<Discard>,
    /// Keep only the newest N records of each key, or `none` for no limit
    #[arg(long, value_name = "N", value_parser = count)]
    keep_per_key: Option<Bound>,
    /// Refuse to delete and to purge the topic
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true, num_args = 0..=1, default_missing_value = "yes")]
    deny_delete: Option<bool>,
    /// Any text of up to 1,024 bytes
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// A limit, or `None` for the word `none`.
#[derive(Clone, Copy, Debug)]
struct Bound(Option<u64>);

impl SettingsOptions {
    pub(super) fn chosen(self) -> Vec<Setting> {
        let all = [
            self.max_age.map(|bound| Setting::MaxAgeMs(bound.0)),
            self.max_bytes.map(|bound| Setting::MaxBytes(bound.0)),
            self.max_records.map(|bound| Setting::MaxRecords(bound.0)),
            self.discard.map(Setting::Discard),
            self.keep_per_key.map(|bound| Setting::KeepPerKey(bound.0)),
            self.deny_delete.map(Setting::DenyDelete),
            self.description.map(Setting::Description),
        ];
        all.into_iter().flatten().collect()
    }
}

fn bound(text: &str, number: Option<u64>, expected: &str) -> Result<Bound, String> {
    match number {
        Some(1..) => Ok(Bound(number)),
        _ if text.eq_ignore_ascii_case("none") => Ok(Bound(None)),
        _ => Err(format!("expected {expected}, or `none` for no limit")),
    }
}

fn age(text: &str) -> Result<Bound, String> {
    bound(
        text,
        when::span_ms(text).ok(),
        "a time span such as 30s, 1h or 7d",
    )
}

fn size(text: &str) -> Result<Bound, String> {
    bound(
        text,
        text.parse().ok().or_else(|| quantity::size(text)),
        "a size such as 500KB or 10MiB",
    )
}

fn count(text: &str) -> Result<Bound, String> {
    bound(text, text.parse().ok(), "a number from 1 up")
}

fn discard(text: &str) -> Result<Discard, &'static str> {
    match text {
        "old" => Ok(Discard::Old),
        "new" => Ok(Discard::New),
        _ => Err("expected `old` or `new`"),
    }
}
