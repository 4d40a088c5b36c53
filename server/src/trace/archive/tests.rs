use super::{super::script::TraceScript, *};

const ALL_TIMES: RangeInclusive<i64> = i64::MIN..=i64::MAX;

#[test]
fn events_that_a_node_sends_again_are_kept_once() {
    let (mut archive, mut script) = (Archive::default(), TraceScript::default());
    for at_us in [10, 20, 30] {
        script.add("n1", at_us, EventKind::Flush);
        archive.add(&script.events, at_us);
    }
    assert_eq!(archive.page(&ALL_TIMES, 9, 30).events, script.events);
    let page = archive.page(&(0..=20), 1, 30);
    assert_eq!((page.events[0].corrected_us, page.truncated), (20, true));
    script.events[0].epoch += 1;
    archive.add(&script.events[..1], 40);
    assert_eq!(archive.all().count(), 4, "a new process counts from 1");
}

#[test]
fn load_pushes_out_neither_a_vote_nor_a_quiet_time() {
    let (mut archive, mut script) = (Archive::default(), TraceScript::default());
    script.add("n1", 0, EventKind::Publish);
    for at_us in (WINDOW_US..RETENTION_US).step_by(4_000) {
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
    assert!(archive.all().count() <= MAX_RECENT_EVENTS + MAX_THINNED_EVENTS);
    let page = archive.page(&(0..=9_000_000), 9_999, RETENTION_US);
    assert_eq!(page.events.len(), MAX_EVENTS_PER_WINDOW + 2);
    assert_eq!(page.events[0].kind, EventKind::Publish);
    assert_eq!(page.events[MAX_EVENTS_PER_WINDOW + 1].kind, EventKind::Vote);
    assert!(page.thinned_before_us.is_some());
    assert!(archive.page(&ALL_TIMES, 9, 2 * RETENTION_US).events.is_empty());
}

#[test]
fn a_false_clock_neither_empties_nor_stretches_the_archive() {
    let (mut archive, mut script) = (Archive::default(), TraceScript::default());
    for (node, at_us) in [("n1", 10), ("n2", 20), ("n3", 100 * RETENTION_US)] {
        archive.add(
            std::slice::from_ref(script.add(node, at_us, EventKind::Flush)),
            30,
        );
    }
    let page = archive.page(&ALL_TIMES, 9, 30);
    assert_eq!(
        (page.events.len(), page.oldest_us, page.newest_us),
        (3, Some(10), Some(20))
    );
}
