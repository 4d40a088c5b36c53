//! Tells the cells of a picture what they hold. The nodes name an entry's topic and id. A message's text comes only from
//! the conversation that the page shows anyway, and before the commit only if this page has sent it.

use leptos::prelude::*;
use wiber_api::{
    stage::{Fate, NewestEntries, Picture},
    view::NodeView,
    words::group_digits,
};
use wiber_protocol::log_page::EntrySummary;

use crate::{
    conversation::OpenConversation,
    live::use_live,
    past::use_recording,
    reactive::memo,
    rest::{Refresh, load},
    ui::{parts::text_if, stale::pausable_memo},
};

/// The page remembers this many entries, so that those of a node that no longer answers keep their words.
const ENTRIES_KEPT: usize = 64;

/// A scene's topic is named `scene.<seconds>-<eight hex digits>`.
fn is_of_scene(topic: &str) -> bool {
    let parts = topic.strip_prefix("scene.").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(seconds, tag)| seconds.parse::<u64>().is_ok() && tag.len() == 8)
}

/// Returns the picture of `read` with the contents of its cells. A picture of the present has `is_wanted`, and the nodes
/// are asked only while that holds.
pub fn with_contents(is_wanted: Option<Memo<bool>>, read: Memo<Picture>) -> Memo<Picture> {
    if let Some(past) = use_recording() {
        return memo(move || past.complete.run(read.get()));
    }
    let (entries, conversation) = (known_entries(is_wanted, read), use_context::<OpenConversation>());
    let picture = memo(move || {
        let mut picture = read.get();
        describe(&mut picture, &entries.read(), conversation);
        picture
    });
    conversation.map_or(picture, |_| pausable_memo(use_live(), move || picture.get()))
}

fn known_entries(is_wanted: Option<Memo<bool>>, picture: Memo<Picture>) -> Memo<Vec<EntrySummary>> {
    let live = use_live();
    let ends = memo(move || {
        let end = |node: &NodeView| {
            let status = node
                .live_status()
                .filter(|_| is_wanted.is_some_and(|wanted| wanted.get()))?;
            Some((status.cluster_id, *status.tail.last()?))
        };
        live.nodes().iter().filter_map(end).collect::<Vec<_>>()
    });
    let path = memo(move || {
        if is_wanted.is_some() {
            return text_if(!ends.read().is_empty(), "/api/entries");
        }
        // An answer has six entries to each side of the index, so it serves several steps.
        let newest = picture.read().cells().map(|cell| cell.index).max();
        newest.map_or(String::new(), |index| {
            format!("/api/entries?index={}", index / 4 * 4)
        })
    });
    let loaded = load::<NewestEntries>(Refresh::Never, move || path.get());
    // A reload would discard the answer that is under way. It then waits for the next second.
    Effect::new(move |asked: Option<Vec<_>>| {
        let ends = ends.get();
        match asked.filter(|asked| !asked.is_empty() && *asked != ends) {
            Some(asked) if loaded.is_loading() => {
                live.seconds_shown();
                return asked;
            }
            Some(_) => loaded.reload(),
            None => {}
        }
        ends
    });
    Memo::new(move |before: Option<&Vec<EntrySummary>>| {
        let mut entries = loaded.read(|newest| newest.entries.clone());
        for old in before.into_iter().flatten() {
            let is_new = |new: &EntrySummary| (new.index, new.term) == (old.index, old.term);
            if entries.len() < ENTRIES_KEPT && !entries.iter().any(is_new) {
                entries.push(old.clone());
            }
        }
        entries
    })
}

fn describe(picture: &mut Picture, entries: &[EntrySummary], conversation: Option<OpenConversation>) {
    let sent = conversation.and_then(OpenConversation::newest_sent);
    for row in &mut picture.rows {
        let mut earlier: Vec<&EntrySummary> = Vec::new();
        for cell in row.slots.iter_mut().flatten() {
            let Some(entry) =
                (entries.iter()).find(|entry| (entry.index, entry.term) == (cell.index, cell.term))
            else {
                continue;
            };
            cell.describe(entry);
            let Some((topic, id)) = entry.topic.as_ref().zip(entry.id.as_ref()) else {
                continue;
            };
            let first = earlier
                .iter()
                .find(|other| (&other.topic, &other.id) == (&entry.topic, &entry.id));
            let known = conversation.and_then(|conversation| conversation.message(topic, id));
            if let Some(first) = first {
                cell.text = format!("same id as {}", group_digits(first.index));
            } else if is_of_scene(topic) && cell.records == 1 {
                // The name of a scene's topic says nothing, and the ids of its messages are words.
                "message".clone_into(&mut cell.head);
                cell.text.clone_from(id);
            } else if let Some(message) = known.filter(|known| known.is_own || cell.fate == Fate::Committed) {
                cell.is_marked = sent.as_ref().is_some_and(|sent| sent.id == *id);
                cell.head = if message.sender.is_empty() {
                    topic.clone()
                } else {
                    message.sender
                };
                cell.head += &text_if(cell.records > 1, format!(" +{}", cell.records.saturating_sub(1)));
                cell.text = message.excerpt;
            }
            earlier.push(entry);
        }
    }
}
