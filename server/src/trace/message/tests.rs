use wiber_protocol::event::{
    EventKind::{Append, Apply, Commit, Deliver, Flush},
    RpcKind,
};

use super::*;
use crate::trace::script::TraceScript;

fn subject(node: &str) -> TracedMessage {
    TracedMessage {
        place: MessagePlace {
            topic: "t".into(),
            offset: 3,
        },
        node: node.into(),
        index: 7,
        lamport: 70,
        received_us: 0,
    }
}

/// Builds the trace of a message that is published on the node `at`. The leader n1 commits it at 1,000 µs. `flushes`
/// holds each follower's flush time.
fn publish_script(at: &str, flushes: &[(&str, i64)]) -> TraceScript {
    let mut script = TraceScript::default();
    if at != "n1" {
        script.rpc(RpcKind::Forward, [at, "n1"], &[10, 60, 1_020, 1_070])[3].record_lamports = Some([70, 70]);
    }
    for (kind, at_us) in [(Append, 100), (Flush, 400), (Commit, 1_000), (Apply, 1_010)] {
        let event = script.add("n1", at_us, kind);
        (event.log_index, event.record_lamports) = (Some(7), (kind == Apply).then_some([70, 70]));
    }
    for &(node, at_us) in flushes {
        script.rpc(RpcKind::Append, ["n1", node], &[110, 160, at_us + 10, at_us + 60])[0].log_index = Some(7);
        script.add(node, 200, Append).log_index = Some(7);
        script.add(node, at_us, Flush).log_index = Some(7);
    }
    let answer = script.add(at, 1_100, Deliver);
    (answer.topic, answer.offset, answer.record_lamports) = (Some("t".into()), Some(3), Some([70, 70]));
    script
}

fn describe_waited_steps(way: &MessageWay) -> String {
    let spans = way.spans.iter().filter(|span| span.waited);
    let told =
        spans.filter_map(|span| Some(format!("{} {} {}", span.step.name(), span.node, span.took_us()?)));
    told.collect::<Vec<_>>().join(", ")
}

const STEPS_VIA_N2: &str = "forwarded n1 60, appended n1 40, replicated n2 100, flushed n2 700, committed n1 100, acknowledged n2 100";

#[test]
fn a_message_waits_for_a_majority_and_not_for_a_slow_follower() {
    let trace = publish_script("n2", &[("n2", 900), ("n3", 50_000)]).excerpt(3, &[(2, "n1")]);
    let (way, nearest) = trace.trace_message(&subject("n2"));
    assert_eq!(
        (describe_waited_steps(&way).as_str(), way.safe_us, nearest),
        (STEPS_VIA_N2, Some(1_000), None)
    );
    assert!(
        way.explanation
            .ends_with("70\u{a0}% of the time went to n2’s disk; nobody waited for n3.")
    );
    assert_eq!(trace.newest_complete(5), [subject("n2").place]);
}

#[test]
fn one_node_needs_one_disk_and_five_need_three() {
    let (one, _) = publish_script("n1", &[])
        .excerpt(1, &[(2, "n1")])
        .trace_message(&subject("n1"));
    assert_eq!(
        describe_waited_steps(&one),
        "appended n1 100, flushed n1 300, committed n1 600, acknowledged n1 100"
    );
    let script = publish_script("n1", &[("n2", 900), ("n3", 500), ("n4", 800)]);
    let (five, _) = script.excerpt(5, &[(2, "n1")]).trace_message(&subject("n1"));
    assert!(
        describe_waited_steps(&five).contains("flushed n4") && five.notes[0].starts_with("No copy on n5")
    );
    assert!(one.missing.is_empty() && five.missing.is_empty());
}

#[test]
fn a_clock_error_larger_than_a_hop_is_taken_out_and_said() {
    let mut script = publish_script("n2", &[("n2", 900), ("n3", 2_000)]);
    script.skew("n2", 5_000);
    let (way, _) = script.excerpt(3, &[(2, "n1")]).trace_message(&TracedMessage {
        received_us: 5_000,
        ..subject("n2")
    });
    assert_eq!(describe_waited_steps(&way), STEPS_VIA_N2);
    assert!(way.notes[0].ends_with("moved by 5.0 ms."));
}

#[test]
fn the_events_of_a_later_entry_do_not_stand_in_for_missing_ones() {
    let trace = publish_script("n1", &[("n2", 900)]).excerpt(3, &[(2, "n1")]);
    let (way, nearest) = trace.trace_message(&TracedMessage {
        index: 6,
        lamport: 60,
        ..subject("n1")
    });
    assert_eq!(
        (way.safe_us, way.missing.len(), nearest),
        (None, 5, Some(subject("n1").place))
    );
}

#[test]
fn a_new_leader_commits_the_entry_that_it_inherited() {
    let mut script = publish_script("n1", &[("n2", 900)]);
    script.events.retain(|event| event.corrected_us < 1_000);
    let commit = script.add("n2", 300_000, Commit);
    (commit.term, commit.first_index, commit.log_index) = (3, Some(7), Some(8));
    let (way, _) = script
        .excerpt(3, &[(2, "n1"), (3, "n2")])
        .trace_message(&subject("n1"));
    assert_eq!(
        (way.safe_us, way.missing),
        (Some(300_000), vec![Step::Acknowledged])
    );
    assert!(
        way.explanation
            .contains("n2 had a copy and committed it in term 3")
    );
}
