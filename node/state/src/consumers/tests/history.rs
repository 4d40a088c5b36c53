//! Tests the history that a group reports for its messages.

use wiber_protocol::life::{GroupLife, LifeStepKind as Step};

use super::*;

fn job_history(case: &GroupFixture, offset: u64) -> GroupLife {
    case.group()
        .job_history(&Key::group("t", "g"), &case.state.topics, offset)
}

fn history_event_kinds(case: &GroupFixture, offset: u64) -> Vec<Step> {
    job_history(case, offset)
        .steps
        .iter()
        .map(|step| step.kind)
        .collect()
}

#[test]
fn a_life_has_every_attempt_and_outlasts_healthy_traffic() {
    let mut case = GroupFixture::new("aa", set_order_by_key);
    case.join(1, 1_000);
    case.answer(
        1,
        Verdict::Nack {
            delay_ms: None,
            error: Some("€".repeat(100)),
        },
    );
    assert_eq!(
        (job_history(&case, 1).holds_up, job_history(&case, 2).waits_for),
        (1, Some(1))
    );
    case.answer(1, REJECT);
    case.write_dead_letters();
    case.answer(2, Verdict::Ack);
    case.redrive_or_drop(true, 1, 1);
    case.answer(1, Verdict::Ack);
    assert_eq!(
        history_event_kinds(&case, 2),
        [Step::Delivered, Step::Acknowledged]
    );
    assert_eq!(job_history(&case, 2).forgotten_until_ms, None);

    case.publish_keys(&"-".repeat(600));
    case.apply_legacy_action(GroupAction::Ack {
        offsets: vec![3..=602],
    });
    assert_eq!(
        (
            history_event_kinds(&case, 2),
            job_history(&case, 2).forgotten_until_ms
        ),
        (vec![], Some(0))
    );
    assert_eq!(
        history_event_kinds(&case, 1),
        [
            Step::Delivered,
            Step::Nacked,
            Step::Delivered,
            Step::Rejected,
            Step::DeadLettered,
            Step::Redriven,
            Step::Delivered,
            Step::Acknowledged
        ]
    );
    assert_eq!(job_history(&case, 1).steps[1].text, Some("€".repeat(66) + "…"));
}

#[test]
fn a_purged_dead_letter_does_not_make_a_dropped_one_open() {
    let mut case = GroupFixture::new("--", |_| {});
    case.join(1, 2);
    case.answer(1, REJECT);
    case.answer(2, REJECT);
    case.write_dead_letters();
    let topic_op = Some(TopicAction::Purge {
        before: Some(2),
        key: None,
    });
    case.apply(vec![record(
        "dead.t.g",
        Extras {
            topic_op,
            ..Extras::default()
        },
    )]);
    let open = |case: &GroupFixture| {
        case.group()
            .open_letter_count(&Key::group("t", "g"), &case.state.topics)
    };
    assert_eq!(open(&case), 1);
    case.redrive_or_drop(false, 2, 2);
    assert_eq!(open(&case), 0);
}

#[test]
fn downtime_moves_no_earlier_step() {
    let mut case = GroupFixture::new("", |_| {});
    case.join(1, 10);
    for corrected_us in [5_000_000, 9_000_000] {
        case.apply(vec![Record {
            corrected_us,
            synchronised: true,
            ..record("t", Extras::default())
        }]);
    }
    assert_eq!(
        [1, 2].map(|offset| job_history(&case, offset).steps[0].at_ms),
        [5_000, 9_000]
    );
}

#[test]
fn from_log_format_4_on_a_long_error_keeps_its_end() {
    let mut case = GroupFixture::new("-", |_| {});
    case.change(&Change::Upkeep(Upkeep::Format(4, ClusterLimits::default())));
    case.join(1, 1);
    let traceback = "€".repeat(1_000) + "cause";
    let error = Some(wiber_protocol::work::stored_error(&traceback).to_owned());
    case.answer(1, Verdict::Reject { error });
    assert_eq!(
        job_history(&case, 1).steps[1].text,
        Some(format!("…{}cause", "€".repeat(65)))
    );
}
