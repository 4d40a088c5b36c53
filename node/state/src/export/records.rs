//! Turns exported topics into the records of a restore, and sends them in batches. The records are numbered, so that
//! the cluster applies each only once.

mod groups;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::Wire,
    group_op::HEADER_DEAD_TOPIC,
    job_op::{JobOp, NOTES_TOPIC},
    record::{Origin, Record},
    restore::{Begun, Restored},
};

use super::Export;
use crate::{
    DueTime, Topic,
    jobs::{Card, ParentLink, ParentPhase, PortableCard, Slot, StepStage},
    mutant::{self, Mutant},
    restores::{Message, RestorePart},
    shift::TimeShift,
};

/// A batch ends at this size or at [`max_batch_records`]. Small batches keep a restore from delaying the writes of
/// other clients for long.
const BATCH_BYTES: usize = 256 << 10;
/// A gap in a topic's offsets is bridged with filler records if it is at most this long. After a longer gap, the export
/// starts a new batch instead.
const MAX_FILLER_RECORDS: u64 = if cfg!(test) { 2 } else { 64 };

fn max_batch_records() -> usize {
    if mutant::has_tiny_steps() { 7 } else { 1_024 }
}

/// Identifies a record within its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    Offset(u64),
    Delayed(Origin),
}

/// Reads from the backup, and writes to the cluster.
pub trait RestoreIo {
    type Error;

    fn load(&mut self, topic: &str, address: Address) -> Result<Record, Self::Error>;
    /// Sends a batch to the cluster. The batch must be stored in a later log entry than the previous batch.
    fn send(&mut self, batch: Vec<Record>) -> Result<(), Self::Error>;
}

struct Writer<'a, C> {
    export: &'a Export,
    carrier: &'a mut C,
    token: u64,
    next: u64,
    shift: TimeShift,
    /// Maps the id of each list of child jobs in the backup to its id in the restored data.
    joins: BTreeMap<u64, u64>,
    batch: Vec<Record>,
    batch_bytes: usize,
}

fn encoded(value: &impl Wire) -> Bytes {
    let mut out = BytesMut::new();
    value.put(&mut out);
    out.freeze()
}

fn with_restore_part(
    mut record: Record,
    topic: &Arc<str>,
    (token, number): (u64, u64),
    part: &RestorePart,
) -> Record {
    record.topic = topic.clone();
    record.extras.get_or_insert_default().restored = Some(
        Restored {
            token,
            number,
            arrived_us: 0,
            part: encoded(part),
        }
        .into(),
    );
    record
}

impl Export {
    /// Returns the first record of a restore.
    pub fn begin_record(&self, token: u64, replaces: bool) -> Record {
        let topics = self
            .names
            .iter()
            .map(|(_, new)| (new.clone(), self.stamps.get(new).copied()));
        with_restore_part(
            Record::default(),
            &self.names[0].1,
            (token, 0),
            &RestorePart::Begin {
                topics: topics.collect(),
                needs: self.state.capacity_used_by(self.names.iter().map(|(old, _)| old)),
                replaces,
            },
        )
    }

    /// Returns the record that aborts a restore.
    pub fn abort_record(&self, token: u64) -> Record {
        with_restore_part(
            Record::default(),
            &self.names[0].1,
            (token, Restored::ABORT),
            &RestorePart::End,
        )
    }

    /// Sends the rest of the restore. Call it after the cluster has applied the record from `begin_record`.
    pub fn send<C: RestoreIo>(&self, token: u64, begun: Begun, carrier: &mut C) -> Result<(), C::Error> {
        let (state, queues) = (&self.state, self.queues());
        let joins =
            state.jobs.joins.iter().filter(|(_, join)| {
                join.phase != ParentPhase::Removed && queues.contains_key(&join.parent.0)
            });
        // Each restored list of child jobs gets a new id. Set the highest bit, so that these ids cannot collide with
        // ordinary ones, which are log positions.
        let first_id = 1 << 63 | begun.log_index << 24;
        let mut writer = Writer {
            export: self,
            carrier,
            token,
            next: 1,
            shift: TimeShift {
                from_ms: state.clock_ms,
                to_ms: begun.clock_ms,
            },
            joins: joins.map(|(id, _)| id).zip(first_id..).collect(),
            batch: Vec::new(),
            batch_bytes: 0,
        };
        let topics = || {
            self.names
                .iter()
                .filter_map(|(old, new)| Some((old, new, state.topics.existing(old)?)))
        };
        for (old, new, topic) in topics() {
            let register = state
                .jobs
                .register_number(old)
                .map(|number| state.jobs.register(number).clone());
            writer.add(
                new,
                &RestorePart::Topic {
                    settings: topic.settings().cloned(),
                    start: topic.log_start_offset,
                    register,
                },
            )?;
        }
        writer.flush()?;
        for (old, new, topic) in topics() {
            writer.add_messages(old, new, topic)?;
        }
        for (number, new) in &queues {
            writer.add_cards(*number, new)?;
        }
        writer.add_groups(&queues)?;
        for (old, new, _) in topics() {
            writer.add_delayed(old, new)?;
            for (name, known) in state.schedules.of_topic(old) {
                let mut known = known.clone();
                Arc::make_mut(&mut known.schedule).topic = new.to_string();
                writer.add(
                    new,
                    &RestorePart::Schedule {
                        name: name.into(),
                        known,
                    },
                )?;
            }
        }
        writer.add(&self.names[0].1, &RestorePart::End)?;
        writer.flush()
    }
}

impl<C: RestoreIo> Writer<'_, C> {
    fn add(&mut self, topic: &Arc<str>, part: &RestorePart) -> Result<(), C::Error> {
        self.add_with_record(Record::default(), topic, part)
    }

    fn add_with_record(
        &mut self,
        record: Record,
        topic: &Arc<str>,
        part: &RestorePart,
    ) -> Result<(), C::Error> {
        let record = with_restore_part(record, topic, (self.token, self.next), part);
        (self.next, self.batch_bytes) = (self.next + 1, self.batch_bytes + record.size_bytes());
        self.batch.push(record);
        if self.batch.len() >= max_batch_records() || self.batch_bytes >= BATCH_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<(), C::Error> {
        self.batch_bytes = 0;
        if self.batch.is_empty() {
            Ok(())
        } else {
            self.carrier.send(std::mem::take(&mut self.batch))
        }
    }

    /// Reads a record from the backup. Removes its conditions and operations, which must not be applied a second time.
    /// In a dead letter, updates the name of the original topic.
    fn load(&mut self, topic: &str, address: Address) -> Result<Record, C::Error> {
        let mut record = self.carrier.load(topic, address)?;
        (record.expect, record.group_op, record.sender) = (None, None, None);
        if let Some(extras) = &mut record.extras {
            (extras.expect_key, extras.schedule_op, extras.with_next) = (None, None, false);
            extras.chat_op = None;
            extras.job_op.take_if(|op| !matches!(**op, JobOp::Enqueue(_)));
        }
        for (_, value) in record
            .headers
            .iter_mut()
            .filter(|(name, _)| name == HEADER_DEAD_TOPIC)
        {
            if let Some((_, new)) = self.export.names.iter().find(|(old, _)| **old == **value) {
                *value = new.to_string();
            }
        }
        Ok(record)
    }

    fn add_messages(&mut self, old: &Arc<str>, new: &Arc<str>, topic: &Topic) -> Result<(), C::Error> {
        let from_ms = self.shift.from_ms + topic.clock_lead_ms(self.export.state.streams.time.downtime_ms);
        let shift = TimeShift {
            from_ms,
            ..self.shift
        };
        let lanes: BTreeSet<_> = self
            .export
            .groups(old)
            .filter_map(|(_, group)| group.lane_index())
            .collect();
        let mut next = topic.log_start_offset;
        for (count, (offset, row)) in (1_usize..).zip(topic.records_from(0)) {
            if offset - next > MAX_FILLER_RECORDS {
                self.flush()?;
            } else {
                (next..offset).try_for_each(|_| self.add(new, &RestorePart::Filler))?;
            }
            let clock_ms = shift.shift_time(topic.stored_ms(offset, 0)).min(shift.to_ms);
            let expiry_ms = row
                .filter(|row| row.ttl_ms > 0)
                .map(|row| shift.shift_time(row.clock_ms.saturating_add(row.ttl_ms)));
            let message = Message {
                offset,
                clock_ms,
                ttl_ms: expiry_ms.map_or(0, |ms| (ms - clock_ms).max(1)),
                is_light: row.map_or(topic.deletes_done(), |row| row.is_light),
            };
            let record = self.load(old, Address::Offset(offset))?;
            self.add_with_record(record, new, &RestorePart::Message(message))?;
            next = offset + 1;
            for &(parts, end) in lanes.iter().filter(|_| count.is_multiple_of(max_batch_records())) {
                self.add(
                    new,
                    &RestorePart::Lanes {
                        parts,
                        end: end.min(next),
                    },
                )?;
            }
        }
        Ok(())
    }

    /// Exports the stored state of each job in the queue with this `number`. Skips jobs that are still delayed, which
    /// `add_delayed` handles.
    fn add_cards(&mut self, number: u64, new: &Arc<str>) -> Result<(), C::Error> {
        for (slot, card) in self
            .export
            .state
            .jobs
            .cards
            .cards_in_range(number, Slot::Offset(0)..Slot::Delayed(u64::MAX))
        {
            if slot.offset().is_some() || card.end.is_some() {
                self.add_card(new, (number, slot), card, |card| {
                    (Record::default(), RestorePart::Card(card))
                })?;
            }
        }
        Ok(())
    }

    /// Adds the records that restore one job: first the job's stored state (`card`), then its extra records. `carrying`
    /// turns the encoded state into a record.
    fn add_card(
        &mut self,
        queue: &Arc<str>,
        place: (u64, Slot),
        mut card: Card,
        carrying: impl FnOnce(PortableCard) -> (Record, RestorePart),
    ) -> Result<(), C::Error> {
        card.parent = card.parent.and_then(|link| {
            Some(ParentLink {
                join: *self.joins.get(&link.join)?,
                ..link
            })
        });
        for step in &mut card.steps {
            if let StepStage::Join { id } = &mut step.stage {
                *id = self.joins[id];
            }
        }
        let serial = card.serial(place.1);
        let (card, notes) = self.export.state.jobs.pack(place, card, self.shift);
        let (record, part) = carrying(card);
        self.add_with_record(record, queue, &part)?;
        for (place, offset) in notes
            .into_iter()
            .filter(|_| !mutant::is_broken(Mutant::RestoreDropsNotes))
        {
            let note = self.load(NOTES_TOPIC, Address::Offset(offset))?;
            self.add_with_record(
                note,
                &NOTES_TOPIC.into(),
                &RestorePart::Note {
                    queue: queue.clone(),
                    serial,
                    place,
                },
            )?;
        }
        Ok(())
    }

    fn add_delayed(&mut self, old: &Arc<str>, new: &Arc<str>) -> Result<(), C::Error> {
        let state = &self.export.state;
        let mut all: Vec<_> = state.delayed.of_topic(old, "").collect();
        // Sort by due time, because overdue messages are delivered in the order in which they are restored. A job that
        // is blocked by another job with the same unique name goes last, so that the other job is restored first.
        all.sort_unstable_by_key(|(_, of)| (of.due == DueTime::NEVER, of.due, of.origin));
        for (id, waiting) in all {
            let record = self.load(old, Address::Delayed(waiting.origin))?;
            let (due, content) = (waiting.due.shifted(self.shift), waiting.content);
            let card_in = |number| {
                state
                    .jobs
                    .cards_with_id(number, id)
                    .find(|(slot, card)| slot.offset().is_none() && card.end.is_none())
            };
            match state
                .jobs
                .register_number(old)
                .and_then(|number| Some((number, card_in(number)?)))
            {
                Some((number, (slot, card))) => self.add_card(new, (number, slot), card, |card| {
                    (
                        record,
                        RestorePart::Delayed {
                            due,
                            content,
                            card: Some(card),
                        },
                    )
                })?,
                None => self.add_with_record(
                    record,
                    new,
                    &RestorePart::Delayed {
                        due,
                        content,
                        card: None,
                    },
                )?,
            }
        }
        Ok(())
    }
}
