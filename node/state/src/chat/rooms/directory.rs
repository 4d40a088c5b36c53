//! Lists the people in rooms and blocks, for an operator's search.

use std::sync::Arc;

use super::Rooms;

impl Rooms {
    /// Returns the participants of any room after the named one, sorted.
    pub fn people_after(&self, name: &str) -> impl Iterator<Item = &Arc<str>> {
        self.rows.second_names(name)
    }

    /// Returns the people after the named one who have written in a room that they are not in, sorted.
    pub fn former_people_after(&self, name: &str) -> impl Iterator<Item = &Arc<str>> {
        self.former.second_names(name)
    }

    pub fn room_count_of(&self, person: &str) -> u64 {
        self.rows.count_with_second(person)
    }

    /// Returns who blocks `person` after the named one, sorted.
    pub fn blockers_of(&self, person: &str, after: Option<&str>) -> impl Iterator<Item = &Arc<str>> {
        self.blocks.with_first(person, after).map(|(blocker, _)| blocker)
    }
}
