//! Builds the log records that restore consumer groups and joins. A join is a parent job's wait for its children.
//!
//! A single log entry activates all groups, and must be quick to apply. So the data that grows with the number of jobs
//! is sent before that entry, in small pieces.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::jobs::JobState;

use super::{BATCH_BYTES, RestoreIo, Writer, encoded, max_batch_records};
use crate::{
    Key,
    jobs::{Child, JoinOutcome},
    restores::{FinalPart, Group, RestorePart},
};

impl<C: RestoreIo> Writer<'_, C> {
    /// Adds the records that restore the groups. Also adds records for the parent jobs that are waiting for child jobs.
    /// `queues` maps each queue's number in the backup to its new name.
    pub(super) fn add_groups(&mut self, queues: &BTreeMap<u64, Arc<str>>) -> Result<(), C::Error> {
        let (export, tasks) = (self.export, self.add_joins(queues)?);
        let (topics, first, mut opening) = (&export.state.topics, &export.names[0].1, FinalPart::default());
        for (old, new) in &export.names {
            let Some(topic) = topics.existing(old) else {
                continue;
            };
            opening.topics.insert(
                new.clone(),
                (topic.high_watermark, topic.shifted_deletion_counts(self.shift)),
            );
            for (key, group) in export.groups(old) {
                let (bytes, pending) = group.encode_for_restore(self.shift);
                for piece in pending.encode_pieces(max_batch_records()) {
                    let group = key.name.clone();
                    self.add(new, &RestorePart::Pending { group, piece })?;
                    self.flush()?;
                }
                opening.groups.push(Group {
                    key: Key::group(new.clone(), key.name.clone()),
                    has_letters: group.has_current_dead_topic(key, topics),
                    bytes,
                });
            }
        }
        let opening = encoded(&opening);
        for piece in opening.chunks(BATCH_BYTES) {
            self.add(first, &RestorePart::Stage(opening.slice_ref(piece)))?;
        }
        self.flush()?;
        self.add(first, &RestorePart::Open)?;
        tasks
            .into_iter()
            .try_for_each(|id| self.add(first, &RestorePart::Chore(id)))
    }

    /// Adds the records that restore the joins (parent jobs waiting for children). Returns the new ids of the joins
    /// that have unfinished background work (`Join::task`).
    fn add_joins(&mut self, queues: &BTreeMap<u64, Arc<str>>) -> Result<Vec<u64>, C::Error> {
        let (export, mut tasks) = (self.export, Vec::new());
        let (jobs, mut names): (_, Vec<_>) = (
            &export.state.jobs,
            export.names.iter().map(|(_, new)| new).collect(),
        );
        names.sort_unstable();
        let translate = |(_, mut child): (u64, Child)| {
            if let Some(new) = queues.get(&child.number) {
                if *new != jobs.register(child.number).queue {
                    child.print = Child::ANY_FINGERPRINT;
                }
                child.number = names.partition_point(|name| *name < new) as u64;
            } else {
                // The child's queue is not restored. Mark an open child as lost, or its parent would wait for ever.
                (child.number, child.end) = (u64::MAX, child.end.or(Some(JobState::Lost)));
            }
            // Clear `is_keyless`, because the receiving cluster might still use log format 5, which cannot store that
            // flag.
            Child {
                is_keyless: false,
                ..child
            }
        };
        for (old, mut join) in jobs.joins.iter() {
            let Some(&id) = self.joins.get(&old) else {
                continue;
            };
            let children: Vec<_> = jobs.joins.children(old, 0).map(translate).collect();
            // Child jobs in queues that are not restored were just marked as lost. If all children have now ended, the
            // parent's wait for them is over.
            if join.is_listed && !join.is_complete && children.iter().all(|child| child.end.is_some()) {
                join.schedule_final_task();
            }
            // Clear the stored outcome of this join (a parent job waiting for its children). The cluster that restores
            // the backup might still use log format 5, which cannot store it.
            join.outcome = JoinOutcome::default();
            tasks.extend(join.task.and(Some(id)));
            let queue = &queues[&join.parent.0];
            self.add(queue, &RestorePart::Join { id, join })?;
            for children in children.chunks(max_batch_records()).map(<[_]>::to_vec) {
                self.add(queue, &RestorePart::Children { id, children })?;
            }
        }
        Ok(tasks)
    }
}
