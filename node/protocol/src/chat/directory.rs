//! People and rooms by name, as `GET /people` and `GET /person` of the admin port describe them. No message is in them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{json::Json, raw::RawJson};

/// A list of people or rooms has at most this many names.
pub const LISTED_NAMES: usize = 50;

/// The people and the rooms that a search has found. Names that begin with the text come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    pub people: Vec<String>,
    pub has_more_people: bool,
    pub rooms: Vec<FoundRoom>,
    pub has_more_rooms: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FoundRoom {
    pub room: String,
    pub participants: u64,
    /// The title in the room's data.
    pub title: Option<String>,
}

/// What the cluster keeps of one person.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PersonFacts {
    pub rooms: u64,
    pub conversations: u64,
    /// The records of those conversations, from both sides.
    pub records: u64,
    /// The size of these records.
    pub bytes: u64,
    /// Whom the person blocks.
    pub blocks: SomeNames,
    pub blocked_by: SomeNames,
    /// The cluster time of the person's last removal, in Unix milliseconds.
    pub removed_ms: Option<i64>,
}

/// The first 50 names of a sorted list, and its length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SomeNames {
    pub names: Vec<String>,
    pub count: u64,
}

impl SomeNames {
    pub fn push(&mut self, name: &str) {
        self.count += 1;
        if self.names.len() < LISTED_NAMES {
            self.names.push(name.to_owned());
        }
    }
}

/// Returns a room's data if that is a text, or else the text in its key `title` or `name`.
pub fn title_in(data: &Json) -> Option<String> {
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, RawJson>>(data.as_str()) else {
        return serde_json::from_str(data.as_str()).ok();
    };
    ["title", "name"]
        .into_iter()
        .find_map(|key| fields.get(key)?.string())
}

/// How well a name fits a search. The best fit sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    Whole,
    Start,
    Inside,
}

/// A search for names that contain a text, in any case.
pub struct NameSearch(String);

impl NameSearch {
    pub fn new(text: &str) -> Self {
        Self(text.to_lowercase())
    }

    pub fn fit(&self, name: &str) -> Option<Fit> {
        let name = name.to_lowercase();
        Some(match name.find(&self.0)? {
            0 if name.len() == self.0.len() => Fit::Whole,
            0 => Fit::Start,
            _ => Fit::Inside,
        })
    }
}

/// The best [`LISTED_NAMES`] of any number of matches, without duplicates.
#[derive(Default)]
pub struct BestMatches<T> {
    kept: std::collections::BTreeSet<(Fit, T)>,
    pub has_more: bool,
}

impl<T: Ord> BestMatches<T> {
    pub fn add(&mut self, fit: Fit, found: T) {
        self.kept.insert((fit, found));
        if self.kept.len() > LISTED_NAMES {
            self.kept.pop_last();
            self.has_more = true;
        }
    }

    pub fn into_list(self) -> Vec<T> {
        self.kept.into_iter().map(|(_, found)| found).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_name_is_listed_first_however_many_others_contain_it() {
        let search = NameSearch::new("ÖZ");
        let mut best = BestMatches::default();
        let others = (0..2 * LISTED_NAMES).map(|number| format!("agöz{number}"));
        for name in others.chain(["ada", "özil", "Öz", "özil"].map(str::to_owned)) {
            if let Some(fit) = search.fit(&name) {
                best.add(fit, name);
            }
        }
        assert!(best.has_more);
        let names = best.into_list();
        assert_eq!(names.len(), LISTED_NAMES);
        assert_eq!(names[..3], ["Öz", "özil", "agöz0"]);
    }
}
