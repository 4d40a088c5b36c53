//! Interns the names of jobs, steps, users and workers. Millions of jobs share a few names, so a job's state stores
//! only a number for each name: its *label*.

use std::{collections::BTreeMap, sync::Arc};

use crate::journal::Journaled;

/// Identifies an interned text. The label 0 stands for no text.
pub(crate) type Label = u64;

/// The interned texts. A text is removed as soon as no stored job uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Labels {
    pub(super) texts: Journaled<Label, Arc<str>>,
    numbers: BTreeMap<Arc<str>, Label>,
    uses: BTreeMap<Label, u64>,
    text_bytes: usize,
}

impl Labels {
    /// Loads the saved texts, with all use counts at 0. The caller must then go through the stored jobs, and call
    /// [`Self::count_use`] for each label that they contain.
    pub(super) fn new(texts: Journaled<Label, Arc<str>>) -> Self {
        Self {
            numbers: texts.iter().map(|(label, text)| (text.clone(), *label)).collect(),
            uses: BTreeMap::new(),
            text_bytes: texts.values().map(|text| text.len()).sum(),
            texts,
        }
    }

    pub(crate) fn text(&self, label: Label) -> Option<&str> {
        self.texts.get(&label).map(AsRef::as_ref)
    }

    pub(crate) fn find(&self, text: &str) -> Option<Label> {
        self.numbers.get(text).copied()
    }

    /// Interns `text` and returns its label. Increments the label's use count. Returns 0 for `None`.
    pub(crate) fn acquire(&mut self, text: Option<&str>) -> Label {
        let Some(text) = text else { return 0 };
        let label = self.numbers.get(text).copied().unwrap_or_else(|| {
            let (label, text) = (
                self.texts.last_key_value().map_or(1, |(last, _)| last + 1),
                Arc::<str>::from(text),
            );
            self.text_bytes += text.len();
            self.numbers.insert(text.clone(), label);
            self.texts.insert(label, text);
            label
        });
        self.count_use(label);
        label
    }

    pub(super) fn count_use(&mut self, label: Label) {
        if label > 0 {
            *self.uses.entry(label).or_default() += 1;
        }
    }

    pub(crate) fn release(&mut self, label: Label) {
        let Some(uses) = self.uses.get_mut(&label) else {
            return;
        };
        *uses -= 1;
        if *uses == 0
            && let Some(text) = self.texts.remove(&label)
        {
            self.uses.remove(&label);
            self.numbers.remove(&text);
            self.text_bytes -= text.len();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.text_bytes + 8 * self.texts.len()
    }
}
