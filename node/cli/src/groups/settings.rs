//! The options that set up a group, for `wiber groups set` and `wiber work`.

use clap::Args;
use wiber_client::{GroupChanges, GroupPolicy, GroupSetup, SubscribeStart};
use wiber_protocol::settings::ALL_KEYS;

use crate::{
    exit::one_line,
    settings::{GroupValues, format_value},
    topic, when,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct SettingsOptions {
    /// Start a new group with the oldest record
    #[arg(long, group = "first")]
    from_start: bool,
    /// Start a new group with the next record that is published
    #[arg(long, group = "first")]
    new: bool,
    /// Start a new group at this offset
    #[arg(long, value_name = "N", group = "first")]
    offset: Option<u64>,
    /// Start a new group at this time, such as `14:38`, `yesterday` or `10m`
    #[arg(long, value_name = "TIME", group = "first", value_parser = when::parse_since, allow_hyphen_values = true)]
    since: Option<i64>,
    #[command(flatten)]
    named: GroupValues,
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

    /// Returns the settings that the options change. If a setting is out of range, returns an error text for the user.
    pub(crate) fn changes(&self) -> Result<GroupChanges, String> {
        let changes = GroupChanges::from(&self.named.0);
        changes.check().map_err(topic::error_text)?;
        Ok(changes)
    }

    /// Fails like [`Self::changes`].
    pub(crate) fn setup(&self) -> Result<GroupSetup, String> {
        Ok(self
            .start()
            .into_iter()
            .fold(self.changes()?.into(), GroupSetup::start))
    }
}

/// Lists the settings of a group in one line.
pub(crate) fn describe_settings(settings: &GroupPolicy) -> String {
    let chosen = settings.chosen().0;
    let settings = settings
        .all()
        .0
        .into_iter()
        .filter(|named| !named.0.is_about_lanes() || chosen.contains(named));
    let settings = settings.map(|(field, value)| match (field.name, format_value(field, &value)) {
        ("max_deliveries", count) if count == "1" => "1 attempt".to_owned(),
        ("max_deliveries", count) => format!("{count} attempts"),
        ("keys", keys) if keys == ALL_KEYS => "keys all".to_owned(),
        (_, value) => format!("{} {}", field.option.replace('-', " "), one_line(&value)),
    });
    settings.collect::<Vec<_>>().join(", ")
}
