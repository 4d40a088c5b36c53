//! Tests rooms and deleted messages against a plain model, with the state saved and loaded in between.

mod deleting;

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{
    chat::{
        conversation::HEADER_SENDER,
        op::{ChatChange, ChatOp, ChatOutcome, ChatRefusal, Erasure, HEADER_QUIET, Notice, Seen},
        rooms::{Grant, MAX_BLOCKS_OF_PERSON, MAX_PARTICIPANTS, MAX_ROOMS_OF_PERSON},
    },
    jobs::QueueChanges,
    topic_op::TopicAction,
    upkeep::HISTORY_FORMAT,
    work_op::WorkAction,
};

use super::{random_log, schedules::state_in_format, *};
use crate::mutant::Mutant;

const ROOM: &str = "r";
const PEOPLE: [&str; 3] = ["a", "b", "c"];

fn chat(topic: &str, op: ChatOp) -> Record {
    random_log::record(topic, |extras| extras.chat_op = Some(op.into()))
}

fn join(room: &str, person: &str) -> Record {
    chat(
        room,
        ChatOp::Change(ChatChange::Join {
            person: person.into(),
            grant: Grant::default(),
        }),
    )
}

fn commit(state: &mut State, record: Record) -> PublishOutcome {
    let batch = Batch::decode(
        Batch {
            clock_ms: 0,
            records: vec![record],
        }
        .encode(),
    )
    .unwrap();
    apply(state, state.next_index(), batch.records).remove(0)
}

fn message(state: &State, person: &str, seen: u64, is_quiet: bool) -> Record {
    let created = state.topics.get(ROOM).map(|topic| topic.created_index);
    let seen = Some(Seen {
        offset: seen,
        created,
        searched: state.topics.high_watermark(ROOM),
        searched_ms: 0,
    });
    let mut record = chat(ROOM, ChatOp::Send { is_user: true, seen });
    record.headers.push((HEADER_SENDER.into(), person.into()));
    record
        .headers
        .extend(is_quiet.then(|| (HEADER_QUIET.into(), "true".into())));
    record.body = vec![0; usize::try_from(state.next_index() % 7).unwrap()].into();
    record
}

fn notice(state: &State, target: u64) -> Record {
    let created = state.topics.get(ROOM).map_or(0, |topic| topic.created_index);
    let mut record = chat(
        ROOM,
        ChatOp::Delete(Notice {
            target,
            created,
            erasure: None,
        }),
    );
    record.headers.push((HEADER_QUIET.into(), "true".into()));
    record
}

/// Returns the notice that deletes the messages of `person` at the sorted `offsets`.
fn erasure(state: &State, person: &str, offsets: &[u64]) -> Record {
    let (target, earlier) = offsets.split_last().unwrap();
    let mut record = notice(state, *target);
    record.extras.as_mut().unwrap().set_erasure(Erasure {
        earlier: earlier.iter().copied().collect(),
        author: Rooms::author_hash(person),
    });
    record
}

fn unread(state: &State, person: &str) -> Option<u64> {
    let row = state.rooms.participation(ROOM, person)?;
    // A list asks only for the offsets after the marker, and a gateway for all.
    let [of_list, of_news] = [row.read, 0].map(|read| {
        let (summary, _) = state.room_summary(&ROOM.into(), read, u64::MAX).unwrap();
        summary.for_participant(&row).unread
    });
    assert_eq!(of_list, of_news);
    Some(of_list)
}

#[derive(Default)]
struct Model {
    /// The sender of each stored record, or `None` if it is quiet.
    stored: BTreeMap<u64, Option<&'static str>>,
    participants: BTreeSet<&'static str>,
    /// The offset of the newest notice of an erasure.
    erasure: Option<u64>,
}

impl Model {
    /// Erases what `person` has sent from the offset `first` on.
    fn erase(&mut self, state: &mut State, person: &str, first: u64) {
        let own = self
            .stored
            .range(first..)
            .filter(|(_, sender)| **sender == Some(person));
        let offsets: Vec<_> = own.map(|(offset, _)| *offset).collect();
        if offsets.is_empty() {
            return;
        }
        let outcome = commit(state, erasure(state, person, &offsets));
        let PublishOutcome::Published { offset: notice, .. } = outcome else {
            return assert_eq!((outcome, state.log_format()), (PublishOutcome::NeedsFormat(8), 7));
        };
        for offset in offsets.into_iter().chain(self.erasure.replace(notice)) {
            self.stored.remove(&offset);
        }
        self.stored.insert(notice, None);
    }

    fn step(&mut self, state: &mut State, (action, person, number): (u8, usize, u64)) {
        let (person, end) = (PEOPLE[person], state.topics.high_watermark(ROOM));
        let offset = end - number % (end + 1).min(40);
        let topic_change = |op| random_log::record(ROOM, |extras| extras.topic_op = Some(op));
        match action {
            0..4 => {
                commit(state, join(ROOM, person));
                self.participants.insert(person);
            }
            4 => {
                commit(
                    state,
                    chat(
                        ROOM,
                        ChatOp::Change(ChatChange::Leave {
                            person: person.into(),
                        }),
                    ),
                );
                self.participants.remove(person);
            }
            5 if number % 8 == 0 => {
                commit(state, topic_change(TopicAction::Delete));
                *self = Self::default();
            }
            5 => {
                commit(
                    state,
                    topic_change(TopicAction::Purge {
                        before: Some(offset / 2),
                        key: None,
                    }),
                );
                self.stored.retain(|stored, _| *stored >= offset / 2);
            }
            6..9 => {
                _ = commit(
                    state,
                    chat(
                        ROOM,
                        ChatOp::Read {
                            person: person.into(),
                            offset,
                            created: None,
                        },
                    ),
                );
            }
            9..15 => {
                let outcome = commit(state, notice(state, offset));
                assert_eq!(
                    matches!(outcome, PublishOutcome::Published { .. }),
                    self.stored.remove(&offset).is_some()
                );
                self.stored
                    .extend((state.topics.high_watermark(ROOM) > end).then_some((end + 1, None)));
            }
            36.. => self.erase(state, person, offset),
            _ => {
                let outcome = commit(state, message(state, person, offset, action < 20));
                assert_eq!(
                    outcome != PublishOutcome::Chat(ChatOutcome::Denied),
                    self.participants.contains(person)
                );
                self.stored.extend(
                    self.participants
                        .contains(person)
                        .then_some((end + 1, (action >= 20).then_some(person))),
                );
            }
        }
    }

    fn check(&self, state: &State) {
        assert_eq!(state.check(), Ok(()));
        assert!(state.rooms.is_room(ROOM));
        assert_eq!(state.rooms.erasure_notice(ROOM), self.erasure);
        let topic = state.topics.get(ROOM).unwrap();
        let stored: Vec<_> = topic.records_from(0).map(|(offset, _)| offset).collect();
        assert_eq!(stored, self.stored.keys().copied().collect::<Vec<_>>());
        assert_eq!(state.topics.totals().tracked_records, 0);
        let last = self
            .stored
            .iter()
            .rfind(|(_, sender)| sender.is_some())
            .map(|(offset, _)| *offset);
        assert_eq!(
            state
                .room_summary(&ROOM.into(), 0, u64::MAX)
                .and_then(|(_, last)| last),
            last
        );
        for person in PEOPLE {
            let read = state.rooms.participation(ROOM, person).map_or(0, |row| row.read);
            let later = self
                .stored
                .range(read + 1..)
                .filter(|(_, sender)| sender.is_some_and(|sender| sender != person));
            assert_eq!(
                unread(state, person),
                self.participants.contains(person).then_some(later.count() as u64)
            );
        }
    }
}

/// Runs `steps`, and compares the state with the one that its index segments add up to.
fn run(format: u32, steps: &[(u8, usize, u64)]) {
    let (mut state, mut model) = (state_in_format(format), Model::default());
    state.limits.segment_entries = 7;
    for step in [(0, 0, 0)].iter().chain(steps) {
        model.step(&mut state, *step);
        while !state.sweeps.is_empty() {
            let index = state.next_index();
            apply(&mut state, index, Vec::new());
        }
        model.check(&state);
        if state.index.growing.is_empty() {
            let saved = Snapshot {
                deltas: state
                    .index
                    .unsaved_segments()
                    .map(|segment| segment.delta.clone())
                    .collect(),
                ..state.snapshot()
            };
            let saved = Snapshot::decode(&saved.encode().unwrap()).unwrap();
            let loaded = State::restore(state.limits, saved, state.index.segments().cloned()).unwrap();
            assert!(loaded.snapshot() == state.snapshot(), "the loaded state differs");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn counts_and_gaps_follow_the_model_and_survive_saving(
        format in 7..=HISTORY_FORMAT,
        steps in prop::collection::vec((0_u8..38, 0_usize..3, 0_u64..1_000), 200),
    ) {
        run(format, &steps);
    }
}

#[test]
#[should_panic = "the loaded state differs"]
fn a_deletion_in_an_earlier_segment_must_be_saved() {
    mutant::set_active_mutant(Some(Mutant::DeletionNotSaved));
    run(7, &[[(30, 0, 0); 10], [(9, 0, 7); 10]].concat());
}

#[test]
#[should_panic = "the loaded state differs"]
fn a_closed_name_must_be_saved() {
    mutant::set_active_mutant(Some(Mutant::ClosedNameNotSaved));
    run(HISTORY_FORMAT, &[(5, 0, 0); 20]);
}

#[test]
fn beyond_the_tracked_runs_a_count_is_never_too_low_and_exact_from_the_start() {
    let mut state = state_in_format(7);
    for person in PEOPLE {
        commit(&mut state, join(ROOM, person));
    }
    for offset in 0..1_200 {
        let record = message(&state, "a", offset, offset % 2 == 1);
        commit(&mut state, record);
    }
    assert_eq!(unread(&state, "b"), Some(600));
    for (offset, counts) in [(100, 550..=600), (700, 250..=250)] {
        commit(
            &mut state,
            chat(
                ROOM,
                ChatOp::Read {
                    person: "c".into(),
                    offset,
                    created: None,
                },
            ),
        );
        assert!(counts.contains(&unread(&state, "c").unwrap()), "{offset}");
    }
}

#[test]
fn each_limit_has_its_own_refusal() {
    let block = |number: u64| {
        let other = format!("p{number}").into();
        chat(
            "dm:a:p",
            ChatOp::Change(ChatChange::Block {
                blocker: "a".into(),
                blocked: other,
                holds: true,
            }),
        )
    };
    let cases: [(&dyn Fn(u64) -> Record, _, _); 3] = [
        (
            &|number| join(ROOM, &format!("p{number}")),
            MAX_PARTICIPANTS,
            ChatRefusal::TooManyParticipants,
        ),
        (
            &|number| join(&format!("r{number}"), "a"),
            MAX_ROOMS_OF_PERSON,
            ChatRefusal::TooManyRooms,
        ),
        (&block, MAX_BLOCKS_OF_PERSON, ChatRefusal::TooManyBlocks),
    ];
    for (record, limit, refusal) in cases {
        let mut state = state_in_format(7);
        let outcomes = apply(&mut state, 1, (0..=limit).chain([0]).map(record).collect());
        let expected = [
            ChatOutcome::Changed(true),
            ChatOutcome::Refused(refusal),
            ChatOutcome::Changed(false),
        ];
        assert_eq!(outcomes.last_chunk(), Some(&expected.map(PublishOutcome::Chat)));
        assert!(refusal.to_string().contains(&limit.to_string()));
    }
    let mut state = state_in_format(7);
    state.format.limits.tracked_records = 12;
    let outcomes = apply(&mut state, 1, PEOPLE.map(|person| join(ROOM, person)).into());
    assert_eq!(
        outcomes[1..],
        [
            ChatOutcome::Changed(true),
            ChatOutcome::Refused(ChatRefusal::TooManyRows)
        ]
        .map(PublishOutcome::Chat)
    );
    let mut state = state_in_format(7);
    state.format.limits.tracked_records = 16;
    let outcomes = apply(
        &mut state,
        1,
        (0..3).map(block).chain([join(ROOM, "a")]).collect(),
    );
    let expected = [
        ChatOutcome::Refused(ChatRefusal::TooManyRows),
        ChatOutcome::Changed(true),
    ];
    assert_eq!(
        outcomes[2..],
        expected.map(PublishOutcome::Chat),
        "blocks leave half of the rows to rooms"
    );
}

#[test]
fn a_queue_and_a_room_exclude_each_other_in_either_order() {
    let mut state = state_in_format(7);
    let declare =
        |name: &str| random_log::work_record(&Key::queue(name), WorkAction::Declare(QueueChanges::default()));
    let outcomes = apply(
        &mut state,
        1,
        vec![join(ROOM, "a"), declare("q"), declare(ROOM), join("q", "a")],
    );
    let expected = [ChatRefusal::IsRoom, ChatRefusal::CannotBeRoom];
    assert_eq!(
        outcomes[2..],
        expected.map(|refusal| PublishOutcome::Chat(ChatOutcome::Refused(refusal)))
    );
}

#[test]
fn a_person_who_returns_after_an_erasure_may_still_have_sent_the_erased_messages() {
    let mut state = state_in_format(7);
    commit(&mut state, join(ROOM, "a"));
    let (sent, created) = (
        message(&state, "a", 0, false),
        state.topics.get(ROOM).unwrap().created_index,
    );
    let changes = [
        ChatChange::Erase { person: "a".into() },
        ChatChange::Wiped {
            person: "a".into(),
            below: 2,
            created,
        },
    ];
    let [erase, wipe] = changes.map(|change| chat(ROOM, ChatOp::Change(change)));
    for record in [sent, erase, wipe] {
        commit(&mut state, record);
    }
    assert_eq!(state.rooms.left_behind("a").count(), 0);
    commit(&mut state, join(ROOM, "a"));
    assert_eq!(state.offsets_sent_by(ROOM, "a"), 1..2);
    commit(
        &mut state,
        chat(ROOM, ChatOp::Change(ChatChange::Leave { person: "a".into() })),
    );
    assert_eq!(
        state.rooms.row_count(),
        1,
        "who has not written leaves no row behind"
    );
}
