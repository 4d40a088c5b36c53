//! The types in which the state of jobs and their queues is saved, in index segments and in snapshots.

use std::sync::Arc;

use wiber_protocol::{codec::Compact, wire};

use super::{
    cards::PageKey,
    figures::{self, Row, RowKey, Versions},
    joins::{self, Child, Join},
    page::Page,
    register::Register,
};
use crate::journal::{Changes, Journaled};

/// The changes to the job state that are saved with one index segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobChanges {
    pub(super) registers: Changes<u64, Register>,
    pub(super) pages: Changes<PageKey, Arc<Page>>,
    pub(super) labels: Changes<u64, Arc<str>>,
    pub(super) joins: Changes<u64, Join>,
    pub(super) children: Changes<(u64, u64), Arc<Vec<Child>>>,
    pub(super) rows: Changes<RowKey, Arc<Row>>,
    pub(super) versions: Changes<u64, Arc<Versions>>,
    pub(super) hurry_ms: u64,
}

wire! { Compact: struct JobChanges { registers, pages, labels, joins, children, rows, versions, hurry_ms } }

impl JobChanges {
    pub(crate) fn size_bytes(&self) -> usize {
        let pages = self.pages.iter().filter_map(|(_, page)| page.as_deref());
        let children = self.children.iter().filter_map(|(_, page)| page.as_deref());
        let rows = self
            .rows
            .iter()
            .filter_map(|(key, row)| Some(figures::row_bytes(key, row.as_ref()?)));
        size_of_val(&*self.joins)
            + 2 * rows.sum::<usize>()
            + children.map(|page| size_of_val(&**page)).sum::<usize>()
            + size_of_val(&*self.pages)
            + pages.map(Page::size_bytes).sum::<usize>()
    }
}

/// The result of replaying several [`JobChanges`]: the stored data of `Jobs`, without its indexes.
#[derive(Default)]
pub(crate) struct SavedJobs {
    pub(super) registers: Journaled<u64, Register>,
    pub(super) pages: Journaled<PageKey, Arc<Page>>,
    pub(super) labels: Journaled<u64, Arc<str>>,
    pub(super) joins: Journaled<u64, Join>,
    pub(super) children: joins::Pages,
    pub(super) rows: Journaled<RowKey, Arc<Row>>,
    pub(super) versions: Journaled<u64, Arc<Versions>>,
    pub(super) hurry_ms: u64,
}

impl SavedJobs {
    pub(crate) fn add(&mut self, changes: JobChanges) {
        self.registers.replay(changes.registers);
        self.pages.replay(changes.pages);
        self.labels.replay(changes.labels);
        self.joins.replay(changes.joins);
        self.children.replay(changes.children);
        self.rows.replay(changes.rows);
        self.versions.replay(changes.versions);
        self.hurry_ms = changes.hurry_ms;
    }

    pub(crate) fn all_as_changes(&self) -> JobChanges {
        JobChanges {
            registers: self.registers.all_as_changes(),
            pages: self.pages.all_as_changes(),
            labels: self.labels.all_as_changes(),
            joins: self.joins.all_as_changes(),
            children: self.children.all_as_changes(),
            rows: self.rows.all_as_changes(),
            versions: self.versions.all_as_changes(),
            hurry_ms: self.hurry_ms,
        }
    }
}
