//! An operator's actions: their buttons, their words and their requests. The gateway audits each request.

use leptos::web_sys::Element;
use serde::{Deserialize, Serialize};
use serde_json::json;
use wiber_api::{
    bidi::isolate_bidi,
    people::OpenReport,
    role::UserRole,
    words::{count_with_noun, percent_encode},
};

use crate::{
    api::ApiError,
    markup::{Markup, markup},
    rest::{self, Body},
    role::has_role,
    ui::parts::text_if,
};

const QUOTED_CHARS: usize = 200;
const NAME_CHARS_IN_BUTTON: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Verb {
    Delete,
    Kick,
    Remove,
    Erase,
    CloseReport,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Action {
    verb: Verb,
    person: String,
    /// The chat, or the queue of a report.
    topic: String,
    /// The offset of a message, or the serial of a report's job.
    number: Option<u64>,
    /// The start of a message, or the id of a report's job.
    text: String,
}

/// The texts of the dialog.
pub(super) struct Words {
    pub question: String,
    pub quote: String,
    pub consequence: &'static str,
    pub verb: &'static str,
}

/// The keys of the answers that the result mentions.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    changed: Option<bool>,
    erased: u64,
    rooms: u64,
    messages: u64,
}

fn shortened(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl Action {
    fn new(verb: Verb, person: &str, topic: &str) -> Self {
        Self {
            verb,
            person: person.to_owned(),
            topic: topic.to_owned(),
            number: None,
            text: String::new(),
        }
    }

    pub(crate) fn delete(topic: &str, offset: u64, sender: Option<&str>, text: &str) -> Self {
        Self {
            number: Some(offset),
            text: shortened(text, QUOTED_CHARS),
            ..Self::new(Verb::Delete, sender.unwrap_or_default(), topic)
        }
    }

    pub(crate) fn kick(person: &str, room: &str) -> Self {
        Self::new(Verb::Kick, person, room)
    }

    pub(crate) fn remove(person: &str) -> Self {
        Self::new(Verb::Remove, person, "")
    }

    pub(crate) fn erase(person: &str) -> Self {
        Self::new(Verb::Erase, person, "")
    }

    pub(crate) fn close_report(queue: &str, report: &OpenReport) -> Self {
        Self {
            number: report.serial,
            text: report.id.clone(),
            ..Self::new(Verb::CloseReport, &report.reporter, queue)
        }
    }

    /// Returns a button that opens the dialog, or nothing if the role may not act.
    pub(crate) fn button(&self, label: &str) -> Markup {
        if !has_role(UserRole::Operate) {
            return Markup::default();
        }
        // HTML would change a carriage return in an attribute, and JSON has none.
        let action = json!(self);
        markup!(
            r#"<button type="button" class="word act needs-wasm{}" aria-haspopup="dialog" data-action="{}">{}</button>"#,
            text_if(self.verb == Verb::Erase, " alarm"),
            action.to_string(),
            label
        )
    }

    /// Returns the buttons that act on the sender of a message. `room` is the message's room, if it is in one.
    pub(crate) fn buttons_for_sender(person: &str, room: Option<&str>) -> Markup {
        let name = isolate_bidi(&shortened(person, NAME_CHARS_IN_BUTTON));
        let kick = room.map(|room| Self::kick(person, room).button(&format!("kick {name} from the room")));
        let others = [
            Self::remove(person).button(&format!("remove {name} from the app")),
            Self::erase(person).button(&format!("erase {name}")),
        ];
        kick.into_iter().chain(others).collect()
    }

    pub(super) fn of_button(button: &Element) -> Option<Self> {
        serde_json::from_str(&button.get_attribute("data-action")?).ok()
    }

    /// An erasure takes other people's messages along, so a click is not enough.
    pub(super) fn name_to_type(&self) -> Option<&str> {
        (self.verb == Verb::Erase).then_some(&self.person)
    }

    pub(super) fn words(&self) -> Words {
        let person = isolate_bidi(&self.person);
        let (question, consequence, verb) = match self.verb {
            Verb::Delete => (
                format!(
                    "Delete this message{}?",
                    text_if(!person.is_empty(), format!(" of {person}"))
                ),
                "It leaves every device, with its edits and reactions, and cannot be brought back. A report keeps its copy.",
                "Delete for everybody",
            ),
            Verb::Kick => (
                format!("Kick {person} from {}?", isolate_bidi(&self.topic)),
                "They can no longer read or write there, until your backend adds them again. Their messages stay.",
                "Kick",
            ),
            Verb::Remove => (
                format!("Remove {person}?"),
                "All their sockets close, and their tokens are refused. Their messages stay. They can come back with a new \
                 token, so also make your backend refuse to sign one.",
                "Remove",
            ),
            Verb::Erase => (
                format!("Erase {person}?"),
                "This deletes their conversations with both sides’ messages, and all that they wrote in rooms. They leave every \
                 room, and their blocks go. It cannot be undone, and does not end their tokens: remove them first.",
                "Erase for good",
            ),
            Verb::CloseReport => (
                format!("Close the report of {person}?"),
                "Its job is cancelled, and it leaves this list. The message and its sender are not affected.",
                "Close the report",
            ),
        };
        Words {
            question,
            quote: text_if(self.verb == Verb::Delete, isolate_bidi(&self.text)),
            consequence,
            verb,
        }
    }

    /// Makes the request, and returns the result in words. Server functions take names that a path cannot hold.
    pub(super) async fn run(&self) -> Result<String, ApiError> {
        let cancel = format!("/api/queues/{}/job/cancel", percent_encode(&self.topic));
        let (path, body) = match self.verb {
            Verb::Delete => (
                "/api/fn/delete_message",
                json!({"topic": self.topic, "offset": self.number}),
            ),
            Verb::Kick => (
                "/api/fn/remove_participant",
                json!({"room": self.topic, "user": self.person}),
            ),
            Verb::Remove => ("/api/users/remove", json!({"user": self.person})),
            Verb::Erase => ("/api/users/erase", json!({"user": self.person, "rooms": true})),
            Verb::CloseReport => (cancel.as_str(), json!({"id": self.text, "serial": self.number})),
        };
        let answer: Answer = rest::send("POST", path, Some(Body::json(&body))).await?;
        let person = isolate_bidi(&self.person);
        let topic = isolate_bidi(&self.topic);
        Ok(match (self.verb, answer.changed) {
            (Verb::Delete, Some(false)) => "The message was deleted already.".to_owned(),
            (Verb::Delete, _) => "The message is deleted.".to_owned(),
            (Verb::Kick, Some(false)) => format!("{person} was no longer in {topic}."),
            (Verb::Kick, _) => format!("{person} is out of {topic}."),
            (Verb::Remove, _) => format!("{person} is removed."),
            (Verb::Erase, _) => format!(
                "{person} is erased: {} and {} are deleted, and they have left {}.",
                count_with_noun(answer.erased, "conversation", "conversations"),
                count_with_noun(answer.messages, "message in a room", "messages in rooms"),
                count_with_noun(answer.rooms, "room", "rooms")
            ),
            (Verb::CloseReport, _) => "The report is closed.".to_owned(),
        })
    }
}
