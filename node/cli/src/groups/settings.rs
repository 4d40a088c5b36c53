//! The options that set up a group, for `wiber groups set` and `wiber work`.

use clap::Args;
use wiber_client::{GroupChanges, GroupSetup, LineError, OnExhausted, Order, SubscribeStart};

use crate::{topic, when};

#[derive(Clone, Debug, Args)]
pub(crate) struct SettingsOptions {
    /// Start a new group with the oldest record
    #[arg(long, alias = "start", group = "first")]
    from_start: bool,
    /// Start a new group with the next record that is published
    #[arg(long, group = "first")]
    new: bool,
    /// Start a new group at this offset
    #[arg(long, alias = "from", value_name = "N", group = "first")]
    offset: Option<u64>,
    /// Start a new group at this time, such as `14:38`, `yesterday` or `10m`
    #[arg(long, value_name = "TIME", group = "first", value_parser = when::since, allow_hyphen_values = true)]
    since: Option<i64>,
    /// Deliver a record again if it has no answer within this time, such as `10s` [default: the group's setting; 30s if new]
    #[arg(long, value_name = "TIME", value_parser = when::span_ms)]
    ack_timeout: Option<u64>,
    /// Make a record a dead letter after this many attempts [default: the group's setting; 5 if new]
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u64>,
    /// The delays after the first and further failures, such as `1s,10s,1m`; the last one repeats. `none` removes them
    #[arg(long, value_name = "TIMES", value_parser = backoff)]
    backoff: Option<Backoff>,
    /// With `key`, the records of a key are delivered one after the other
    #[arg(long, value_name = "key|none", value_parser = word::<Order>)]
    order: Option<Order>,
    /// With `hold`, a dead letter parks its key until it is redriven or dropped
    #[arg(long, value_name = "dead_letter|hold", value_parser = word::<OnExhausted>)]
    on_exhausted: Option<OnExhausted>,
    /// Deliver only the records whose keys match this pattern; `>` stands for all records
    #[arg(long, value_name = "PATTERN")]
    keys: Option<String>,
}

#[derive(Clone, Debug)]
struct Backoff(Vec<u64>);

fn backoff(text: &str) -> Result<Backoff, &'static str> {
    let delay = |time: &str| match time.trim() {
        "0" | "0s" | "0ms" => Ok(0),
        time => when::span_ms(time),
    };
    let times = text.split(',').filter(|_| text != "none");
    times.map(delay).collect::<Result<_, _>>().map(Backoff)
}

fn word<T: std::str::FromStr<Err = LineError>>(text: &str) -> Result<T, String> {
    text.parse().map_err(topic::in_words)
}

impl SettingsOptions {
    pub(crate) fn start(&self) -> Option<SubscribeStart> {
        let flags = [
            (self.from_start, SubscribeStart::Beginning),
            (self.new, SubscribeStart::New),
        ];
        let flagged = flags
            .into_iter()
            .find_map(|(is_given, start)| is_given.then_some(start));
        flagged
            .or(self.offset.map(SubscribeStart::From))
            .or(self.since.map(SubscribeStart::Since))
    }

    /// Fails with the text for the user if a setting is out of its range.
    pub(crate) fn setup(&self) -> Result<GroupSetup, String> {
        let mut changes = GroupChanges::default();
        (changes.ack_timeout_ms, changes.max_deliveries) = (self.ack_timeout, self.max_deliveries);
        (changes.order, changes.on_exhausted) = (self.order, self.on_exhausted);
        changes.backoff_ms = self.backoff.clone().map(|Backoff(list)| list);
        changes.keys.clone_from(&self.keys);
        changes.check().map_err(topic::in_words)?;
        Ok(self.start().into_iter().fold(changes.into(), GroupSetup::start))
    }
}
