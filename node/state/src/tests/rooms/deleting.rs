//! Tests what is left of a deleted room and of an erased person's messages.

use super::*;

fn delete(room: &str) -> Record {
    random_log::record(room, |extras| extras.topic_op = Some(TopicAction::Delete))
}

fn ride(state: &mut State, number: u64) -> PublishOutcome {
    let name = format!("ride.{number}");
    let outcomes = apply(state, state.next_index(), vec![join(&name, "a"), delete(&name)]);
    outcomes[0]
}

fn reloaded(state: &State) -> State {
    let saved = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
    State::restore(state.limits, saved, state.index.segments().cloned()).unwrap()
}

const JOINED: PublishOutcome = PublishOutcome::Chat(ChatOutcome::Changed(true));

#[test]
fn a_deleted_room_takes_no_row_stays_closed_and_can_be_founded_again() {
    let mut state = state_in_format(HISTORY_FORMAT);
    state.format.limits.tracked_records = 8;
    state.format.limits.topics = 1;
    for number in 0..100 {
        assert_eq!(ride(&mut state, number), JOINED);
    }
    assert_eq!((state.rooms.row_count(), state.rooms.encoded_bytes()), (0, 800));
    let mut state = reloaded(&state);
    assert_eq!(
        state.rooms.access("ride.7", "a"),
        wiber_protocol::chat::rooms::Access::Outsider
    );
    assert_eq!(state.rooms.size_of("ride.7"), Some(0));
    assert!(!state.rooms.is_room("ride.100"));
    let declare = WorkAction::Declare(QueueChanges::default());
    assert_eq!(
        commit(
            &mut state,
            random_log::work_record(&Key::queue("ride.7"), declare)
        ),
        PublishOutcome::Chat(ChatOutcome::Refused(ChatRefusal::IsRoom))
    );
    assert_eq!(ride(&mut state, 7), JOINED);
    assert_eq!(state.rooms.encoded_bytes(), 800);
}

#[test]
fn no_record_of_a_deleted_room_overtakes_the_news_of_its_deletion() {
    let mut state = state_in_format(HISTORY_FORMAT);
    ride(&mut state, 1);
    let deleted_index = state.next_index() - 1;
    assert!(state.access_index("ride.1") >= Some(deleted_index));
    commit(&mut state, record("ride.1", "late", "hi", 0));
    assert!(state.access_index("ride.1") >= Some(deleted_index));
    assert!(
        state.topics.get("ride.1").unwrap().settings().is_some(),
        "it keeps its history"
    );
    assert_eq!(state.access_index("plain"), None);
}

#[test]
fn the_switch_frees_earlier_rooms_in_steps_that_survive_a_restart() {
    const RIDES: u64 = 20;
    let mut state = state_in_format(7);
    commit(&mut state, join("ride.kept", "a"));
    for number in 0..RIDES {
        ride(&mut state, number);
    }
    let switch = Change::Upkeep(Upkeep::Format(HISTORY_FORMAT, ClusterLimits::default()));
    let index = state.next_index();
    state.apply(LogId { term: 1, index }, 100, &switch);
    let mut row_counts = vec![state.rooms.row_count()];
    while state.next_work_ms() == Some(0) {
        state = reloaded(&state);
        let index = state.next_index();
        apply(&mut state, index, Vec::new());
        row_counts.push(state.rooms.row_count());
    }
    // In these tests, an entry has the budget for one room.
    assert!(
        row_counts.is_sorted_by(|before, after| before - after <= 1),
        "{row_counts:?}"
    );
    assert_eq!((row_counts[0], state.rooms.row_count()), (2 + RIDES, 2));
    assert_eq!(state.check(), Ok(()));
    assert!((0..RIDES).all(|number| state.rooms.is_room(&format!("ride.{number}"))));
}

#[test]
fn only_an_erased_person_who_is_behind_may_repeat_an_erased_message() {
    let mut state = state_in_format(HISTORY_FORMAT);
    commit(&mut state, join(ROOM, "a"));
    for _ in 0..3 {
        let record = message(&state, "a", 0, false);
        commit(&mut state, record);
    }
    commit(
        &mut state,
        chat(ROOM, ChatOp::Change(ChatChange::Erase { person: "a".into() })),
    );
    let notice = erasure(&state, "a", &[1, 2, 3]);
    commit(&mut state, notice.clone());
    assert_eq!(
        commit(&mut state, notice),
        PublishOutcome::Chat(ChatOutcome::Changed(false))
    );
    for person in ["a", "b"] {
        commit(&mut state, join(ROOM, person));
    }
    let cases = [("a", 2), ("a", 3), ("b", 0)];
    assert_eq!(
        cases.map(|(person, seen)| state.rooms.may_have_erased(ROOM, person, seen)),
        [true, false, false]
    );
}
