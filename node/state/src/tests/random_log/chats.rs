//! Random records of conversations and rooms, in the log formats 6 to 8.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        conversation::{MARKERS_TOPIC, marker_key},
        labels::Json,
        message::{Event, EventKind},
        op::{
            Advance, AmendmentCheck, ChatChange, ChatOp, Erasure, HEADER_QUIET, HEADER_SENDER, Notice, Seen,
        },
        rooms::{Grant, History, RightSet},
        update::{ChatRole, ChatUpdate, ImportOp, ImportedParticipant, Place, SettingsChange},
    },
    codec::Reader,
    jobs::QueueChanges,
    put,
    record::Record,
    upkeep::{ClusterLimits, OrphanStep, Upkeep},
    work_op::WorkAction,
};

use super::{RandomLog, record, work_record};
use crate::{Change, Key, Rooms};

const CHATS: [&str; 5] = ["dm:a:b", "dm:a:c", "r", "r", "s"];
const PEOPLE: [&str; 3] = ["a", "b", "c"];
/// Imports fill these chats, which mostly stay unused otherwise.
const IMPORTED: [&str; 2] = ["i", "dm:b:c"];
const QUEUE: &str = "jobs";

fn with_op(topic: &str, op: ChatOp) -> Record {
    record(topic, |extras| extras.chat_op = Some(op.into()))
}

fn with_update(topic: &str, update: ChatUpdate) -> Record {
    with_op(topic, ChatOp::Update(update))
}

fn with_role(mut record: Record, role: ChatRole) -> Record {
    record.extras.get_or_insert_default().chat_role = Some(role.into());
    record
}

impl RandomLog {
    /// Returns the next entry of a log about chats. It begins in format 6.
    pub(super) fn change_of_chats(&mut self) -> Change {
        let format = self.state.log_format();
        let switch_to = |format| Change::Upkeep(Upkeep::Format(format, ClusterLimits::default()));
        match self.state.next_index() {
            0 => switch_to(6),
            300 if self.newest_format >= 7 => switch_to(7),
            900 if self.newest_format >= 8 => switch_to(8),
            _ if format >= 8 && self.one_in(12) => Change::Upkeep(self.upkeep_of_chats()),
            _ if self.one_in(40)
                && let Some(step) = self.upkeep() =>
            {
                Change::Upkeep(step)
            }
            _ => Change::Records(self.batch()),
        }
    }

    fn upkeep_of_chats(&mut self) -> Upkeep {
        let topic: Arc<str> = self.any_of(&CHATS).into();
        let round = self.state.topics.get(&topic).and_then(crate::Topic::orphan_round);
        match round {
            Some(round) => Upkeep::DeleteOrphans(vec![OrphanStep {
                created_index: self.created(&topic),
                round: round.round,
                offsets: [].into_iter().collect(),
                done_below: self.random_recent_offset(&topic),
                topic,
            }]),
            None if self.one_in(4) => Upkeep::ForgetDeleted,
            None => Upkeep::Compact(vec![topic]),
        }
    }

    fn any_of(&mut self, names: &[&'static str]) -> &'static str {
        self.pick(names).unwrap()
    }

    fn created(&self, topic: &str) -> u64 {
        self.state
            .topics
            .get(topic)
            .map_or(0, |topic| topic.created_index)
    }

    fn json(&mut self) -> Option<Json> {
        let mut encoded = bytes::BytesMut::new();
        put!(&mut encoded, self.sometimes(2, 999)?.to_string());
        Some(Reader::new(encoded.freeze()).get("JSON").unwrap())
    }

    fn grant(&mut self) -> Grant {
        Grant {
            allow: if self.one_in(6) {
                "sub".parse().unwrap()
            } else {
                RightSet::ALL
            },
            history: if self.one_in(2) {
                History::All
            } else {
                History::SinceJoining
            },
        }
    }

    fn chat_settings(&mut self) -> SettingsChange {
        let mut change = SettingsChange::default();
        change.muted = self.pick([None, Some(true), Some(false)]).flatten();
        change.hidden = self.pick([None, Some(true), Some(false)]).flatten();
        change.own = self.one_in(2).then(|| self.json());
        change
    }

    fn seen(&mut self, topic: &str) -> Option<Seen> {
        let end = self.state.topics.high_watermark(topic);
        self.one_in(2).then(|| Seen {
            offset: self.random_recent_offset(topic).min(end),
            created: self.state.topics.get(topic).map(|topic| topic.created_index),
            searched: end,
            searched_ms: self.clock_ms,
        })
    }

    /// Gives a record an id, a body and a sender.
    fn written_by(&mut self, person: &str, mut record: Record) -> Record {
        record.id = format!("m{}", self.random_below(400));
        record.body = vec![b'x'; self.pick(0..9).unwrap()].into();
        record.headers.push((HEADER_SENDER.into(), person.into()));
        record
    }

    pub(super) fn record_of_chats(&mut self) -> Option<Record> {
        let topic = self.any_of(&CHATS);
        let person = self.any_of(&PEOPLE);
        let kinds = match self.state.log_format() {
            6 => 12,
            7 => 60,
            _ => 100,
        };
        match self.random_below(kinds) {
            0..8 => {
                let ttl_ms = self.sometimes(10, 500);
                Some(self.written_by(person, record(topic, |extras| extras.ttl_ms = ttl_ms)))
            }
            8..11 => {
                let key = marker_key(topic, self.pick(0..2)?);
                Some(record(MARKERS_TOPIC, |extras| extras.key = Some(key)))
            }
            11 if self.one_in(3) => self.topic_change(topic),
            11 => None,
            12..60 => self.record_of_format_7(topic, person),
            _ => self.record_of_format_8(topic, person),
        }
    }

    fn record_of_format_7(&mut self, topic: &str, person: &str) -> Option<Record> {
        let created = self.created(topic);
        let offset = self.random_recent_offset(topic);
        let change = |change| Some(with_op(topic, ChatOp::Change(change)));
        let is_room = !topic.starts_with("dm:");
        match self.random_below(24) {
            0..8 => {
                let seen = self.seen(topic);
                let mut message = with_op(topic, ChatOp::Send { is_user: true, seen });
                message
                    .headers
                    .extend(self.one_in(4).then(|| (HEADER_QUIET.into(), "true".into())));
                Some(self.written_by(person, message))
            }
            8..11 => {
                let person = person.into();
                let created = Some(created);
                Some(with_op(
                    topic,
                    ChatOp::Read {
                        person,
                        offset,
                        created,
                    },
                ))
            }
            11 | 12 => Some(self.notice(topic, offset)),
            13..17 if is_room => change(ChatChange::Join {
                person: person.into(),
                grant: self.grant(),
            }),
            17 if is_room => change(ChatChange::Leave {
                person: person.into(),
            }),
            18 if is_room => change(ChatChange::Wiped {
                person: person.into(),
                below: offset,
                created,
            }),
            13 if !is_room => {
                let side = self.pick(0..2_u8)?;
                let record = self.state.old_marker(topic, side.into())?;
                Some(with_op(
                    topic,
                    ChatOp::Adopt {
                        side,
                        record,
                        read: offset,
                        created,
                    },
                ))
            }
            17 if !is_room => change(ChatChange::Block {
                blocker: "a".into(),
                blocked: topic.rsplit(':').next()?.into(),
                holds: self.one_in(3),
            }),
            19 if self.one_in(6) => Some(with_op(
                "",
                ChatOp::Change(ChatChange::Erase {
                    person: person.into(),
                }),
            )),
            20.. => self.record_of_app_queue(),
            _ => None,
        }
    }

    fn notice(&self, topic: &str, target: u64) -> Record {
        let created = self.created(topic);
        let mut notice = with_op(
            topic,
            ChatOp::Delete(Notice {
                target,
                created,
                erasure: None,
            }),
        );
        notice.headers.push((HEADER_QUIET.into(), "true".into()));
        notice
    }

    fn record_of_app_queue(&mut self) -> Option<Record> {
        let queues = &self.state.app_queues;
        if !self.state.is_queue(QUEUE) {
            return Some(work_record(
                &Key::queue(QUEUE),
                WorkAction::Declare(QueueChanges::default()),
            ));
        } else if !queues.contains(QUEUE) {
            return Some(with_op(QUEUE, ChatOp::Change(ChatChange::BeginAnnouncing)));
        } else if self.state.log_format() >= 8 && !queues.has_events(QUEUE) {
            return Some(with_update(QUEUE, ChatUpdate::AnnounceEvents));
        } else if let Some((channel, before)) = queues.emptied(QUEUE, "").next() {
            let channel = channel.clone();
            return Some(with_role(
                record(QUEUE, |_| {}),
                ChatRole::EmptiedJob { channel, before },
            ));
        }
        let waiting: Vec<_> = queues
            .waiting(QUEUE, "")
            .map(|(name, from)| (name.clone(), from))
            .collect();
        let (channel, from) = self.pick(waiting)?;
        let advance = Advance {
            created: self.created(&channel),
            to: self.random_recent_offset(&channel).max(from + 1),
            channel,
            from,
        };
        let op = if self.one_in(2) {
            ChatOp::Announce(advance)
        } else {
            ChatOp::Change(ChatChange::Pass(advance))
        };
        Some(with_op(QUEUE, op))
    }

    fn record_of_format_8(&mut self, topic: &str, person: &str) -> Option<Record> {
        let created = self.created(topic);
        let target = self.random_recent_offset(topic);
        let is_room = !topic.starts_with("dm:");
        match self.random_below(20) {
            0..6 => {
                let kind = self.pick([EventKind::Edited, EventKind::Reacted])?;
                let check = AmendmentCheck {
                    created,
                    is_by_sender: !self.one_in(4),
                    seen: self.seen(topic),
                    reactions_end: (kind == EventKind::Reacted).then(|| self.random_recent_offset(topic)),
                    notice_target: None,
                };
                let mut amendment = with_op(topic, ChatOp::Amend(check));
                amendment.headers = Event { kind, target }.headers();
                let mut amendment = self.written_by(person, amendment);
                amendment.id.insert_str(0, kind.id_prefix());
                Some(amendment)
            }
            6 => Some(with_role(self.notice(topic, target), ChatRole::DeletesLine)),
            7 if is_room => {
                let mut notice = self.notice(topic, target);
                notice.extras.as_mut()?.set_erasure(Erasure {
                    earlier: (target.saturating_sub(3).max(1)..target).collect(),
                    author: Rooms::author_hash(person),
                });
                Some(notice)
            }
            8 if is_room => Some(with_update(topic, ChatUpdate::RoomData(self.json()))),
            9 if is_room => {
                let people = vec![person.into()];
                Some(with_update(
                    topic,
                    ChatUpdate::Senders {
                        created,
                        first: 1,
                        last: target,
                        people,
                    },
                ))
            }
            10..13 => {
                let change = self.chat_settings();
                Some(with_update(
                    topic,
                    ChatUpdate::Set {
                        person: person.into(),
                        change,
                    },
                ))
            }
            13.. => self.step_of_import(person),
            _ => None,
        }
    }

    fn step_of_import(&mut self, person: &str) -> Option<Record> {
        let topic = self.any_of(&IMPORTED);
        let end = self.state.topics.high_watermark(topic);
        let op = match self.random_below(16) {
            0 | 1 => ImportOp::Begin { data: self.json() },
            2 => ImportOp::Skip {
                after: end,
                last: end + 2,
            },
            3..6 => ImportOp::Participant(ImportedParticipant {
                person: person.into(),
                grant: self.grant(),
                joined_after: self.random_below(3),
                read: self.random_recent_offset(topic),
                own: Vec::new(),
                settings: self.chat_settings(),
            }),
            6 => ImportOp::End,
            7 | 8 => ImportOp::Place(Place {
                person: self.one_in(2).then(|| person.into()),
                is_last: self.one_in(2),
            }),
            9 => return self.topic_change(topic),
            kind => {
                let imported = ChatRole::Imported {
                    arrived_us: 1,
                    is_behind: self.one_in(2),
                };
                let mut message = self.written_by(person, record(topic, |_| {}));
                message.expect = Some(end);
                return Some(with_role(
                    message,
                    if kind == 10 { ChatRole::Filler } else { imported },
                ));
            }
        };
        Some(with_update(topic, ChatUpdate::Import(op)))
    }
}
