use super::*;
use crate::line::{GroupDetails, TopicDetails};

/// Scans 1,000 topics in 20 families. The last topic has a group without a member.
fn scan_sample_topics(filter: &str, sort: TopicOrder, after: String) -> Overview {
    let group = GroupDetails {
        topic: "f19.t49".into(),
        lag: 1,
        members: Some(0),
        ..GroupDetails::default()
    };
    let mut scan = Scan::new(
        OverviewQuery {
            filter: filter.into(),
            sort,
            after,
        },
        vec![group.into()],
    );
    for at in 0..1_000 {
        let topic = format!("f{:02}.t{:02}", at / 50, at % 50);
        scan.add_listed(&TopicDetails {
            topic,
            bytes: at % 7,
            ..TopicDetails::default()
        });
    }
    scan.finish()
}

#[test]
fn trouble_comes_first_and_the_families_count_every_topic() {
    let Overview {
        families,
        trouble_count,
        ..
    } = scan_sample_topics("", TopicOrder::Attention, String::new());
    assert_eq!(
        (trouble_count, &*families[0].rows[0].details.topic),
        (1, "f19.t49")
    );
    assert_eq!(
        families.iter().map(|family| family.totals.topics).sum::<u64>(),
        1_000
    );
    assert_eq!(families.iter().flat_map(|family| &family.rows).count(), 1 + 48);
}

#[test]
fn the_pages_list_every_topic_once_and_in_order() {
    let (mut listed, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = scan_sample_topics("", TopicOrder::Size, after);
        assert_eq!(page.skipped, listed.len() as u64);
        listed.extend(
            page.families[0]
                .rows
                .iter()
                .map(|row| (7 - row.details.bytes, row.details.topic.clone())),
        );
        next = page.next_after;
    }
    assert_eq!(listed.len(), 1_000);
    assert!(listed.is_sorted_by(|a, b| a < b));
}

#[test]
fn a_filter_is_a_part_a_start_or_a_pattern() {
    for (filter, matching) in [("t4", 200), ("^t4", 0), ("^f1", 500), ("*.t07", 20), (">.x", 0)] {
        let page = scan_sample_topics(filter, TopicOrder::Attention, String::new());
        assert_eq!((page.matching, page.all.topics), (matching, 1_000), "{filter}");
    }
}
