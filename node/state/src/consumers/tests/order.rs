//! Tests `order: key` and filters.

use proptest::prelude::*;

use std::collections::BTreeMap;

use super::*;

#[test]
fn the_backlog_of_a_locked_key_costs_neither_entries_nor_state() {
    let costs = [200, 20_000].map(|backlog| {
        let mut case = GroupFixture::new(&format!("{}b--", "a".repeat(backlog)), set_order_by_key);
        case.join(1, 8);
        let end = backlog as u64;
        assert_eq!(
            case.held_records(1),
            [(1, 1), (end + 1, 1), (end + 2, 1), (end + 3, 1)]
        );
        assert_eq!(
            case.group()
                .status_line(&Key::group("t", "g"), &case.state.topics)
                .lag,
            end + 3
        );
        (case.state.next_index(), case.group().encoded_bytes())
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn a_filter_leaves_out_other_keys_and_records_without_one() {
    let mut case = GroupFixture::new("a-tbt", |changes| changes.keys = Some("t".to_owned()));
    case.join(1, 8);
    assert_eq!(case.held_records(1), [(3, 1), (5, 1)]);
}

#[test]
fn a_waiting_group_with_a_filter_rests_until_a_record_matches() {
    let mut case = GroupFixture::new("a", |changes| changes.keys = Some("t".to_owned()));
    case.join(1, 8);
    case.publish_keys("ab-");
    let (key, group) = (Key::group("t", "g"), case.group());
    assert_eq!((group.next_offset(), case.state.position(&key, group)), (2, 5));
    assert_eq!(group.status_line(&key, &case.state.topics).lag, 0);
    case.publish_keys("atbt");
    assert_eq!(case.held_records(1), [(6, 1), (8, 1)]);
}

#[test]
fn an_acknowledgement_by_offset_is_refused_for_a_record_that_waits_for_its_key() {
    let mut case = GroupFixture::new("aab", set_order_by_key);
    case.join(1, 8);
    for offsets in [2..=2, 1..=2] {
        assert_eq!(
            case.apply_legacy_action(GroupAction::Ack {
                offsets: vec![offsets]
            }),
            PublishOutcome::OutOfGroupRange
        );
    }
    case.apply_legacy_action(GroupAction::Ack { offsets: vec![1..=3] });
    assert_eq!(case.held_records(1), [(2, 1)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// If `changes_order` is set, the test turns `order: key` off and on while jobs run. In that case it checks only
    /// that no record is lost, and does not check the order.
    #[test]
    fn every_record_is_done_once_and_in_the_order_of_its_key(
        changes_order: bool,
        steps in proptest::collection::vec((0..12_u8, 0..3_u64, "a{0,12}[a-d]{1,4}"), 1..50),
    ) {
        let mut case = GroupFixture::new("", set_order_by_key);
        case.configure_group(|changes| changes.max_deliveries = Some(1_000));
        (0..3).for_each(|token| case.join(token, 1 + 2 * token));
        let (mut keys, mut open) = (" ".to_owned(), BTreeMap::new());
        let rest = (0..3).cycle().take(3_000).map(|token| (0, token, String::new()));
        for (step, token, letters) in steps.into_iter().chain(rest) {
            match (step, case.held_records(token).pop()) {
                (0..4, Some((offset, _))) => {
                    case.answer(offset, Verdict::Ack);
                    prop_assert!(open.remove(&offset).is_some(), "{offset} is done twice");
                }
                (4, Some((offset, _))) => case.answer(offset, NACK),
                (5, _) => case.wait(TIMEOUT_MS * token / 2),
                (6, _) => {
                    case.crash(token);
                    case.join(token, 2);
                }
                (7, _) if changes_order => _ = case.configure_group(|changes| changes.order = Some(if token == 0 { Order::Key } else { Order::None })),
                (8.., _) => {
                    open.extend((keys.len() as u64..).zip(letters.chars()));
                    keys += &letters;
                    case.publish_keys(&letters);
                }
                _ => continue,
            }
            for (offset, _) in (0..3).flat_map(|token| case.held_records(token)).filter(|_| !changes_order) {
                prop_assert!(open.range(..offset).all(|(_, key)| *key != open[&offset]), "{offset} overtakes");
            }
            prop_assert_eq!(case.group().status_line(&Key::group("t", "g"), &case.state.topics).lag, open.len() as u64);
        }
        prop_assert!(open.is_empty() && case.group().backlog.lock_count() == 0, "{open:?}");
    }
}

#[test]
fn members_are_told_of_records_that_were_deleted_behind_a_locked_key() {
    for (before, skips) in [(3, vec![]), (4, vec![[1, 3, 3]]), (5, vec![[1, 3, 4]])] {
        let mut case = GroupFixture::new("abaa", set_order_by_key);
        case.join(1, 10);
        case.purge(before);
        case.answer(1, Verdict::Ack);
        assert_eq!(case.group().skipped_ranges(0).collect::<Vec<_>>(), skips);
    }
}
