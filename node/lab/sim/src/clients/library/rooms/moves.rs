//! Imports of rooms. Two nodes get the same lines at about the same time, and an export must then show them once.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use wiber_client::{Client, RoomError, calls::CallError};

use super::{Application, DEADLINE};
use crate::{
    clients::library::chat::tolerate, count::Count, say, topic_names::MOVED_PREFIX,
    world::oracle::chat::Verdict,
};

const TIME_MS: u64 = 700_000_000_000;
const MAX_IMPORTS: u64 = 12;

/// A room that only `person` can see.
struct OldRoom {
    name: String,
    person: String,
    /// In the form of an export.
    messages: Vec<Value>,
}

impl OldRoom {
    fn lines(&self) -> Vec<String> {
        let room = json!({"type": "room", "channel": self.name});
        let participant = json!({"type": "participant", "channel": self.name, "user": self.person});
        let lines = [&room, &participant].into_iter().chain(&self.messages);
        lines.map(Value::to_string).collect()
    }
}

impl Application {
    pub(super) fn start_imports(self: &Arc<Self>) {
        self.spawn("imports".to_owned(), |app| async move {
            let (clients, dice) = (&app.program.clients, &app.program.dice);
            for number in (0..MAX_IMPORTS).take_while(|_| !clients.is_winding_down()) {
                let room = app.old_room(number);
                let verdict = app.import(&room).await;
                verdict.map_err(|text| format!("the import of {} {text}", room.name))?;
                sleep(dice.duration_between(0, 1_000)).await;
            }
            Ok(())
        });
    }

    fn old_room(&self, number: u64) -> OldRoom {
        let dice = &self.program.dice;
        let name = format!("{MOVED_PREFIX}{number}");
        let person = format!("mover{number}");
        let messages = (1..=dice.between(1, 12)).map(|offset| {
            let mut message = json!({
                "type": "message",
                "channel": name,
                "offset": offset,
                "id": format!("m{offset}"),
                "user": person,
                "time": TIME_MS + offset,
                "data": {"of": offset},
            });
            if dice.permille(300) {
                message["edited"] = (TIME_MS + 100).into();
            }
            if dice.permille(300) {
                message["reactions"] = json!([{"key": "+", "count": 1, "users": [person]}]);
            }
            message
        });
        OldRoom {
            messages: messages.collect(),
            name,
            person,
        }
    }

    fn any_node(&self) -> &Client {
        &self.pinned[self.program.dice.index(self.pinned.len())]
    }

    /// Returns whether the import is known to be complete.
    async fn try_import(&self, room: &OldRoom) -> Result<bool, String> {
        sleep(Duration::from_micros(self.program.dice.between(0, 3_000))).await;
        let result = timeout(DEADLINE, Box::pin(self.any_node().import_chats(room.lines()))).await;
        say!(
            self.program.world(),
            self.program.name,
            "import {}: {result:?}",
            room.name
        );
        match result {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(RoomError::Unconfirmed(_))) | Err(_) => Ok(false),
            Ok(Err(RoomError::Rejected(text))) => tolerate(CallError::rejected(text)).map(|()| false),
            Ok(Err(error)) => Err(format!("is refused: {error}")),
        }
    }

    async fn import(&self, room: &OldRoom) -> Verdict {
        while !self.program.clients.is_winding_down() {
            let (one, other) = tokio::join!(biased; self.try_import(room), self.try_import(room));
            if (one? | other?)
                && let Ok(Ok(exported)) = timeout(DEADLINE, Box::pin(self.export(room))).await
            {
                self.program.world().count(Count::RoomsImported);
                let is_same = exported == room.messages;
                return (is_same.then_some(())).ok_or_else(|| format!("has left the messages {exported:?}"));
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    async fn export(&self, room: &OldRoom) -> Result<Vec<Value>, RoomError> {
        let mut messages = Vec::new();
        let mut after = None;
        loop {
            let page = (self.any_node().export_chats(Some(&room.person), after.as_deref())).await?;
            let lines = (page.lines.iter()).map(|line| serde_json::from_str(line).expect("a line is JSON"));
            messages.extend(lines.filter(|line: &Value| line["type"] == "message"));
            after = page.next_after;
            if after.is_none() {
                return Ok(messages);
            }
        }
    }
}
