//! Compares the `cluster.yaml` files of all members key by key, and reports the settings that differ.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use wiber_protocol::{
    config::FileSummary,
    status::{Difference, FileValue, STATUS_DIFFERENCES},
};

/// A value with more characters is truncated in the report.
const MAX_VALUE_CHARS: usize = 100;
/// The warning about differing settings names at most this many keys. It only counts the remaining keys.
const MAX_KEYS_IN_WARNING: usize = 3;

/// The differences between the members' `cluster.yaml` files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The keys whose values differ, at most `STATUS_DIFFERENCES`. Retention and limits come first.
    pub differences: Vec<Difference>,
    /// The configuration keys on which this node is an outlier: some other value is at least as common among the
    /// members as this node's value.
    pub own_keys: Vec<String>,
}

impl Comparison {
    /// Compares the members' configuration files. `members` is keyed by node name, and `own` is the name of this node.
    pub(crate) fn from_files(members: &BTreeMap<&str, Option<&FileSummary>>, own: &str) -> Self {
        let mut comparison = Self::default();
        let files: Vec<_> = members
            .iter()
            .filter_map(|(name, file)| Some((*name, (*file)?)))
            .collect();
        if files.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            return comparison;
        }
        let keys: BTreeSet<&String> = files.iter().flat_map(|(_, file)| file.keys.keys()).collect();
        for key in &keys {
            // Compare a nested key only among the files that have its parent key. For example, a user who is missing
            // from one file is then reported once, and not again for each of the user's rights.
            let parent = key.rsplit_once('.').map(|(parent, _)| parent.to_owned());
            let parent = parent.filter(|parent| keys.contains(parent));
            let mut values: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
            for (name, file) in &files {
                if parent
                    .as_ref()
                    .is_none_or(|parent| file.keys.contains_key(parent))
                {
                    values
                        .entry(file.keys.get(*key))
                        .or_default()
                        .push((*name).to_owned());
                }
            }
            if values.len() > 1 {
                comparison.add_difference(key, values.into_iter().collect(), own);
            }
        }
        // Sort retention and limits first, so that a long list of users cannot push them out of the truncated report.
        let is_minor = |key: &str| !key.starts_with("retention.") && !key.starts_with("limits.");
        comparison.own_keys.sort_by_key(|key| is_minor(key));
        comparison
            .differences
            .sort_by_key(|difference| is_minor(&difference.key));
        comparison.differences.truncate(STATUS_DIFFERENCES);
        comparison
    }

    fn add_difference(&mut self, key: &str, mut values: Vec<(Option<&String>, Vec<String>)>, own: &str) {
        values.sort_by_key(|(_, nodes)| (Reverse(nodes.len()), nodes.clone()));
        let is_tie = values[0].1.len() == values[1].1.len();
        let own_place = values
            .iter()
            .position(|(_, nodes)| nodes.iter().any(|node| node == own));
        if own_place.is_some_and(|place| place > 0 || is_tie) {
            self.own_keys.push(key.to_owned());
        }
        let shown = |at: usize, value: &String| {
            if FileSummary::is_secret(key) {
                (if at == 0 { "one hash" } else { "another hash" }).to_owned()
            } else if let Some((end, _)) = value.char_indices().nth(MAX_VALUE_CHARS) {
                format!("{}…", &value[..end])
            } else {
                value.clone()
            }
        };
        let values = values
            .into_iter()
            .enumerate()
            .map(|(at, (value, nodes))| FileValue {
                value: value.map(|value| shown(at, value)),
                nodes,
            });
        self.differences.push(Difference {
            key: key.to_owned(),
            values: values.collect(),
        });
    }

    /// Returns a warning that names the settings where this node is an outlier (`own_keys`). Returns `None` if
    /// `own_keys` is empty.
    pub(crate) fn warning(&self) -> Option<String> {
        let named = self.own_keys[..self.own_keys.len().min(MAX_KEYS_IN_WARNING)].join(", ");
        let keys = match self.own_keys.len() {
            0 => return None,
            1..=MAX_KEYS_IN_WARNING => named,
            all => format!("{named} and {} more", all - MAX_KEYS_IN_WARNING),
        };
        Some(format!(
            "this node's cluster.yaml differs in {keys}; use the same file on every machine"
        ))
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::config::ConfigFile;

    use super::*;

    #[test]
    fn each_difference_is_named_once_and_without_a_hash() {
        let user = |name: &str, digit: &str, rights: &str| {
            format!(
                "- {{ name: {name}, password_hash: 'sha256:{}'{rights} }}\n",
                digit.repeat(64)
            )
        };
        let file = |rest: String| {
            let text = format!("nodes: [{{ id: n1, host: a, port: 1 }}]\ninsecure: true\nusers:\n{rest}");
            ConfigFile::parse_bytes(text.as_bytes(), "c").unwrap().summary()
        };
        let new = file(user("ann", "1", "") + &user("bo", "1", "") + "retention: { max_age: 30d }");
        let stale = file(user("ann", "2", ", manage: ['>']"));
        let members = [
            ("n1", Some(&new)),
            ("n2", Some(&new)),
            ("n3", Some(&stale)),
            ("n4", None),
        ]
        .into();
        let comparison = Comparison::from_files(&members, "n3");
        let lines: Vec<_> = comparison.differences.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "cluster.yaml differs in retention.max_age: 30d on n1, n2; not set on n3",
                "cluster.yaml differs in users.ann.manage: not set on n1, n2; [>] on n3",
                "cluster.yaml differs in users.ann.password_hash: one hash on n1, n2; another hash on n3",
                "cluster.yaml differs in users.bo: listed on n1, n2; not set on n3",
            ]
        );
        assert!(
            comparison
                .warning()
                .unwrap()
                .contains("users.ann.password_hash and 1 more; ")
        );
        assert_eq!(Comparison::from_files(&members, "n1").warning(), None);
        let two = [("n1", Some(&new)), ("n3", Some(&stale))].into();
        assert_eq!(Comparison::from_files(&two, "n1").own_keys.len(), 4);
    }
}
