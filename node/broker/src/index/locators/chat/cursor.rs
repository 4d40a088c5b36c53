//! Reads the chat rows of several locators and generations as one sorted list. Blocks on disk I/O.

use std::{
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;

use super::{ChatRows, Detail, Value};
use crate::index::{
    Damage,
    locators::{locator::Locator, sorted::Cursor},
};

/// Where chat rows are.
#[derive(Clone)]
pub(in crate::index::locators) enum Source {
    Locator(Arc<Locator>),
    Recent(Arc<RwLock<ChatRows>>),
}

/// A damaged block of a locator.
pub(crate) struct Damaged(pub Arc<Locator>, pub Damage);

enum Position {
    InLocator(Arc<Locator>, Cursor),
    /// Has the current key.
    InRecent(Arc<RwLock<ChatRows>>, Vec<u8>),
}

/// A source that has a current row.
struct Open {
    position: Position,
    value: Option<Value>,
}

impl Open {
    fn key(&self) -> &[u8] {
        match &self.position {
            Position::InLocator(_, cursor) => cursor.key(),
            Position::InRecent(_, key) => key,
        }
    }

    /// Moves to the first row from the key `first` on, or without it to the next row. Clears `value` at the end of the
    /// wanted rows.
    fn step(&mut self, first: Option<&[u8]>, wanted: &Wanted) -> Result<(), Damaged> {
        let prefix = &wanted.prefix;
        self.value = match &mut self.position {
            Position::InLocator(locator, cursor) => {
                let mut read = || {
                    let mut has_row = match first {
                        Some(first) => cursor.seek(|key| key < first)?,
                        None => cursor.advance()?,
                    };
                    if has_row && wanted.not_withdrawn_by.is_some() {
                        has_row = locator.withdrawn.pass(cursor, |at| {
                            Ok(at.key().starts_with(prefix)
                                && Value::decode(at.value())?.detail == Detail::Reaction(false))
                        })?;
                    }
                    let is_wanted = has_row && cursor.key().starts_with(prefix);
                    Ok(is_wanted.then(|| Value::decode(cursor.value())).transpose()?)
                };
                read().map_err(|damage| Damaged(locator.clone(), damage))?
            }
            Position::InRecent(rows, key) => {
                let rows = rows.read();
                let start = first.map_or(Bound::Excluded(&key[..]), Bound::Included);
                let found = match wanted.not_withdrawn_by {
                    Some(last) => rows.first_not_withdrawn(start, prefix, last),
                    None => rows.0.range::<[u8], _>((start, Bound::Unbounded)).next(),
                };
                found
                    .filter(|(found, _)| found.starts_with(prefix))
                    .map(|(found, value)| {
                        key.clone_from(found);
                        *value
                    })
            }
        };
        Ok(())
    }
}

/// Which rows a cursor has.
pub(super) struct Wanted {
    pub prefix: Vec<u8>,
    /// Leaves out each reaction that its own source shows as taken back, up to this offset.
    pub not_withdrawn_by: Option<u64>,
}

impl Wanted {
    pub(super) fn all_with(prefix: &[u8]) -> Self {
        Self {
            prefix: prefix.to_vec(),
            not_withdrawn_by: None,
        }
    }
}

/// The wanted rows of all sources. A row can be there several times. The cursor only moves forward.
pub(super) struct ChatCursor {
    wanted: Wanted,
    /// The source with the current row comes last.
    open: Vec<Open>,
    steps: u64,
    /// Gets the cursor's `steps` when it is dropped.
    all_steps: Arc<AtomicU64>,
}

impl Drop for ChatCursor {
    fn drop(&mut self) {
        self.all_steps.fetch_add(self.steps, Relaxed);
    }
}

impl ChatCursor {
    /// Begins at the key `first`.
    pub(super) fn new(
        sources: &[Source],
        wanted: Wanted,
        first: &[u8],
        all_steps: Arc<AtomicU64>,
    ) -> Result<Self, Damaged> {
        let mut cursor = Self {
            wanted,
            open: Vec::new(),
            steps: 0,
            all_steps,
        };
        for source in sources {
            let position = match source.clone() {
                Source::Locator(locator) => Position::InLocator(locator.clone(), locator.cursor()),
                Source::Recent(rows) => Position::InRecent(rows, Vec::new()),
            };
            let mut open = Open {
                position,
                value: None,
            };
            open.step(Some(first), &cursor.wanted)?;
            cursor.insert(open);
        }
        Ok(cursor)
    }

    fn insert(&mut self, source: Open) {
        self.steps += 1;
        if source.value.is_some() {
            let at = self.open.partition_point(|other| other.key() > source.key());
            self.open.insert(at, source);
        }
    }

    /// Returns the current row's key without the prefix, and its value.
    pub(super) fn row(&self) -> Option<(&[u8], Value)> {
        let source = self.open.last()?;
        Some((&source.key()[self.wanted.prefix.len()..], source.value?))
    }

    pub(super) fn advance(&mut self) -> Result<(), Damaged> {
        if let Some(mut source) = self.open.pop() {
            source.step(None, &self.wanted)?;
            self.insert(source);
        }
        Ok(())
    }

    /// Moves to the first row from the key `first` on, unless the cursor is there already.
    pub(super) fn seek(&mut self, first: &[u8]) -> Result<(), Damaged> {
        while let Some(mut source) = self.open.pop_if(|source| source.key() < first) {
            source.step(Some(first), &self.wanted)?;
            self.insert(source);
        }
        Ok(())
    }
}
