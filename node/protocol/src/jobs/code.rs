//! The queue settings that a program declares in its code.
//!
//! A program declares its queue at every start. This must not undo an operator's changes, such as a lower rate during
//! an incident. So the queue remembers the values that programs have declared. When a program starts, only the values
//! that differ from the remembered ones are applied.

use serde::{Deserialize, Serialize};

use super::{Queue, QueueChanges};
use crate::{
    codec::Compact,
    settings::{Kind, Retention},
    wire,
};

/// The reason that a program declares a queue. Every variant creates the queue if it does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Declarer {
    /// The program reads the queue, and changes no setting.
    Reader,
    /// The program enqueues or runs jobs. A setting is applied only if its value differs from the one that a program
    /// last declared.
    Use,
    /// The program declares the queue explicitly, so all values are applied.
    Declare,
}

wire! { Compact: enum Declarer [Reader, Use, Declare] }

impl Declarer {
    pub const ALL: [Self; 3] = [Self::Reader, Self::Use, Self::Declare];

    pub fn word(self) -> &'static str {
        ["reader", "use", "declare"][self as usize]
    }

    /// Returns the part of `changes` to apply to an existing queue. `code` has the settings that programs have declared
    /// for the queue so far.
    pub fn applies(self, changes: &QueueChanges, code: &QueueChanges) -> QueueChanges {
        match self {
            Self::Reader => QueueChanges::default(),
            Self::Declare => changes.clone(),
            Self::Use => {
                let (mut values, known) = (changes.group.values(), code.group.values());
                values.0.retain(|value| !known.0.contains(value));
                QueueChanges {
                    group: (&values).into(),
                    keep_done_ms: changes.keep_done_ms.filter(|ms| Some(*ms) != code.keep_done_ms),
                }
            }
        }
    }
}

impl QueueChanges {
    /// Merges `self` and `later`. If both have a value for a setting, `later` wins.
    #[must_use]
    pub fn and(&self, later: &Self) -> Self {
        let mut values = self.group.values();
        values.0.extend(later.group.values().0);
        Self {
            group: (&values).into(),
            keep_done_ms: later.keep_done_ms.or(self.keep_done_ms),
        }
    }
}

/// A setting whose value is not the one that the code of a program has declared. Times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Difference {
    pub setting: String,
    pub code: String,
    pub now: String,
}

impl Queue {
    /// Returns the differences between the queue's current settings and `code`, the settings that programs have
    /// declared. Leaves out the key pattern, because some users are not allowed to see it.
    pub fn differences_from(&self, code: &QueueChanges) -> Vec<Difference> {
        let (declared, mut all) = (code.group.values().0, Vec::new());
        let mut compare = |setting: &str, [code, now]: [String; 2]| {
            all.extend((code != now).then(|| Difference {
                setting: setting.to_owned(),
                code,
                now,
            }));
        };
        for (field, now) in self.settings.all().0 {
            if let Some((_, code)) = declared
                .iter()
                .find(|(of, _)| of.tag == field.tag && of.kind != Kind::Keys)
            {
                compare(
                    field.name,
                    [code, &now].map(|value| field.kind.show(value, |_, number| number.to_string())),
                );
            }
        }
        if let Some(ms) = code.keep_done_ms.filter(|_| self.retention == Retention::Done) {
            compare("keep_done_ms", [ms, self.keep_done_ms].map(|ms| ms.to_string()));
        }
        all
    }
}
