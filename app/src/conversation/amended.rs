//! Folds edits and reactions into their messages. They follow their message, so a page that has a message has them all.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use wiber_api::service::MessageView;
use wiber_protocol::chat::message::{EventKind, Reacted};

/// What has happened to a message since it was sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Amended {
    /// The newest edit.
    pub edit: Option<MessageView>,
    /// The people who have reacted, by key.
    pub reactions: BTreeMap<String, BTreeSet<String>>,
}

/// Returns the changes in `records` by the offset of their message.
pub(super) fn fold<'a>(records: impl Iterator<Item = &'a MessageView>) -> HashMap<u64, Amended> {
    let mut all = HashMap::<u64, Amended>::new();
    for record in records {
        let Some((event, target)) = record.event.as_deref().zip(record.target) else {
            continue;
        };
        if event == EventKind::Edited.name() {
            all.entry(target).or_default().edit = Some(record.clone());
        } else if event == EventKind::Reacted.name()
            // An erasure takes reactions back without a name, and also deletes their records.
            && let Some(person) = &record.sender
            && let Some(Reacted { key, on }) = Reacted::from_body(record.text.as_bytes())
        {
            let reactions = &mut all.entry(target).or_default().reactions;
            let people = reactions.entry(key).or_default();
            if on {
                people.insert(person.clone());
            } else {
                people.remove(person);
                reactions.retain(|_, people| !people.is_empty());
            }
        }
    }
    all
}
