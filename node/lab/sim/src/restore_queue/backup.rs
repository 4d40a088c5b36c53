//! The backup of the simulated queue. It is built the same way as in the `wiber` command: by applying a node's log to a
//! private state.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{Context as _, ensure};
use wiber_protocol::{
    entry::Entry,
    record::{Origin, Record},
    restore::Begun,
    rpc::PublishOutcome,
};
use wiber_state::{Address, Change, Export, RestoreIo, Snapshot, State, StateLimits};

use super::{Checked, QUEUE};
use crate::cluster::Cluster;

pub(super) struct Backup {
    pub export: Export,
    records: BTreeMap<(Arc<str>, Address), Record>,
}

struct Collector<'a>(&'a Backup, Vec<Vec<Record>>);

impl RestoreIo for Collector<'_> {
    type Error = String;

    fn load(&mut self, topic: &str, address: Address) -> Checked<Record> {
        let record = self.0.records.get(&(topic.into(), address)).cloned();
        record.ok_or_else(|| format!("the backup lacks {address:?} of {topic}"))
    }

    fn send(&mut self, batch: Vec<Record>) -> Checked {
        self.1.push(batch);
        Ok(())
    }
}

impl Backup {
    /// Takes a backup of the queue, which will be restored under `name`.
    pub(super) fn take(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let replicas = cluster.hosts.iter().filter_map(|host| host.replica());
        let replica = replicas
            .max_by_key(|of| of.applied_index())
            .context("no node runs")?;
        ensure!(replica.log().purged().is_none(), "the log is cut already");
        let mut state = State::restore(StateLimits::default(), Snapshot::default(), [])?;
        let mut records = BTreeMap::new();
        for log_index in 0..=replica.applied_index() {
            let stored = replica.log().read(log_index, log_index + 1, 1)?.pop();
            let entry = Entry::decode_stored(stored.context("an entry is missing")?.bytes)?;
            let change = Change::decode(&entry)?;
            let outcomes = state
                .replay(entry.log_id, entry.bytes().len() as u64, &change)
                .outcomes;
            let Change::Records(batch) = change else { continue };
            for (ordinal, (record, outcome)) in (0..).zip(batch.records.into_iter().zip(outcomes)) {
                let address = match outcome {
                    PublishOutcome::Published { offset, .. } => Address::Offset(offset),
                    _ => Address::Delayed(Origin { log_index, ordinal }),
                };
                records.insert((record.topic.clone(), address), record);
            }
        }
        let export = Export::new(state, vec![(QUEUE.into(), name.into())], 0)?;
        Ok(Self { export, records })
    }

    /// Returns the batches to send after the record that begins the restore.
    pub(super) fn batches(&self, token: u64, begun: Begun) -> Checked<Vec<Vec<Record>>> {
        let mut collector = Collector(self, Vec::new());
        self.export.send(token, begun, &mut collector)?;
        Ok(collector.1)
    }
}
