//! Changes of a room's data, and of a person's settings. The oracle learns their outcomes from the log.

use serde_json::json;
use wiber_client::{Json, SettingsChange};
use wiber_protocol::chat::conversation::people_of;

use super::Action;
use crate::{topic_names::CHANNELS, world::oracle::chat::Verdict};

impl Action<'_> {
    pub(super) async fn change_labels(&self) -> Verdict {
        let dice = &self.app.program.dice;
        let value = || {
            dice.permille(800)
                .then(|| Json::from(&json!({"of": self.number})))
        };
        // The last channel must stay an ordinary topic, or a closed name, for a while.
        let may_have_data = people_of(self.topic).is_none() && CHANNELS.last() != Some(&self.topic);
        let result = if may_have_data && dice.permille(300) {
            self.client.set_room_data(self.topic, value()).await
        } else {
            let mut change = SettingsChange::default();
            change.muted = dice.permille(400).then(|| dice.permille(500));
            change.hidden = dice.permille(500).then(|| dice.permille(700));
            change.own = dice.permille(400).then(value);
            self.client.set_chat(self.topic, self.person, change).await
        };
        self.note(&("labels", result)).await;
        Ok(())
    }
}
