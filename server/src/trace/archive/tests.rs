use super::{super::script::Script, *};

const ALWAYS: RangeInclusive<i64> = i64::MIN..=i64::MAX;

#[test]
fn events_that_a_node_sends_again_are_kept_once() {
    let (mut archive, mut script) = (Archive::default(), Script::default());
    for at_us in [10, 20, 30] {
        script.add("n1", at_us, EventKind::Flush);
        archive.add(&script.events, at_us);
    }
    assert_eq!(archive.page(&ALWAYS, 9, 30).events, script.events);
    let page = archive.page(&(0..=20), 1, 30);
    assert_eq!((page.events[0].corrected_us, page.truncated), (20, true));
    script.events[0].epoch += 1;
    archive.add(&script.events[..1], 40);
    assert_eq!(archive.all().count(), 4, "a new process counts from 1");
}

#[test]
fn load_pushes_out_neither_a_vote_nor_a_quiet_time() {
    let (mut archive, mut script) = (Archive::default(), Script::default());
    script.add("n1", 0, EventKind::Publish);
    for at_us in (WINDOW_US..KEEP_US).step_by(4_000) {
        script.add(
            "n1",
            at_us,
            if at_us == 9_000_000 {
                EventKind::Vote
            } else {
                EventKind::Flush
            },
        );
    }
    for batch in script.events.chunks(100) {
        archive.add(batch, batch[0].corrected_us);
    }
    assert!(archive.all().count() <= RECENT_EVENTS + THINNED_EVENTS);
    let page = archive.page(&(0..=9_000_000), 9_999, KEEP_US);
    assert_eq!(page.events.len(), WINDOW_EVENTS + 2);
    assert_eq!(page.events[0].kind, EventKind::Publish);
    assert_eq!(page.events[WINDOW_EVENTS + 1].kind, EventKind::Vote);
    assert!(page.thinned_before_us.is_some());
    assert!(archive.page(&ALWAYS, 9, 2 * KEEP_US).events.is_empty());
}

#[test]
fn a_false_clock_neither_empties_nor_stretches_the_archive() {
    let (mut archive, mut script) = (Archive::default(), Script::default());
    for (node, at_us) in [("n1", 10), ("n2", 20), ("n3", 100 * KEEP_US)] {
        archive.add(
            std::slice::from_ref(script.add(node, at_us, EventKind::Flush)),
            30,
        );
    }
    let page = archive.page(&ALWAYS, 9, 30);
    assert_eq!(
        (page.events.len(), page.oldest_us, page.newest_us),
        (3, Some(10), Some(20))
    );
}
