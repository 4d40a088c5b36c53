//! Sends random requests about steps, children, unique names and keys. The expected checksum for log format 5 was
//! recorded by running the same requests on release a80f61d9. If you change the generator, it must still produce
//! exactly those requests.

use wiber_protocol::{
    job_op::Unique,
    work::{GroupChanges, OnExhausted, Order},
};

use super::*;
use crate::tests::random_log::RandomLog;

fn random_job(dice: &mut RandomLog, number: u64) -> Record {
    let unique = (dice.random_below(2) == 0).then(|| Unique {
        name: dice.random_below(2).to_string(),
        replaces: dice.random_below(2) == 0,
        max_delay_ms: None,
    });
    let terms = Terms {
        unique,
        ..Terms::default()
    };
    job_with(&format!("{}-{number}", dice.random_below(4)), Some(terms), None)
}

fn random_worker_request(dice: &mut RandomLog, receipt: Receipt, number: u64) -> Vec<Record> {
    let answer = |verdict| work_record(&queue_key(), WorkAction::Answer { receipt, verdict });
    let body = "note".into();
    match dice.random_below(10) {
        0 | 1 => vec![
            answer(Verdict::Ack),
            Record {
                body,
                ..note_record(receipt)
            },
        ],
        2 => vec![answer(Verdict::Ack)],
        3 => vec![
            answer(REJECT),
            Record {
                body,
                ..note_record(receipt)
            },
        ],
        4 => vec![answer(NACK)],
        5 => vec![answer(Verdict::Extend)],
        6 => step(receipt, "s", VALUE_STEP, vec![random_job(dice, number)]),
        7 => step(
            receipt,
            "w",
            StepAction::Wait {
                timeout_ms: Some(9_000),
            },
            Vec::new(),
        ),
        _ => step(
            receipt,
            "j",
            children_piece(0, false),
            children(&format!("0.{0} 1.{0}", receipt.offset)),
        ),
    }
}

fn random_operator_request(dice: &mut RandomLog, offset: u64) -> Record {
    let steer = |steering| {
        let serials = vec![2 * offset];
        record("q", |extras| {
            extras.job_op = Some(JobOp::Steer { steering, serials }.into());
        })
    };
    match dice.random_below(9) {
        0..4 => steer(Steering::Retry),
        4 | 5 => steer(Steering::Cancel),
        6 => {
            let (before, key) = (None, Some(dice.random_below(4).to_string()));
            record("q", |extras| {
                extras.topic_op = Some(TopicAction::Purge { before, key });
            })
        }
        choice => {
            let mut changes = GroupChanges::default();
            (changes.order, changes.on_exhausted) = match choice {
                7 => (Some(Order::Key), Some(OnExhausted::Hold)),
                _ => (Some(Order::None), Some(OnExhausted::default())),
            };
            work_record(&queue_key(), WorkAction::Define { start: None, changes })
        }
    }
}

/// Applies random requests, and returns a checksum of all outcomes and saved states. The log switches to format 6 just
/// before request number `switch_at`.
fn checksum(seed: u64, switch_at: Option<u64>) -> u32 {
    let (mut case, dice) = (
        QueueFixture::in_format(5, ClusterLimits::default()),
        &mut RandomLog::new(seed),
    );
    let (mut receipts, mut sum) = (Vec::<Receipt>::new(), 0);
    for number in 0..200 {
        if switch_at == Some(number) {
            case.upkeep(Upkeep::Format(6, ClusterLimits::default()));
        }
        case.clock_ms += dice.random_below(4_000);
        let (token, age) = (case.state.next_index(), dice.random_below(3).try_into().unwrap());
        let records = match (dice.random_below(10), receipts.iter().nth_back(age)) {
            (0..4, Some(receipt)) => random_worker_request(dice, *receipt, number),
            (4 | 5, Some(receipt)) => vec![random_operator_request(dice, receipt.offset)],
            (6, _) => vec![random_job(dice, number)],
            _ => vec![from_step_capable_worker(WorkAction::Pull { token, max: 1 })],
        };
        sum = crc32c::crc32c_append(sum, format!("{:?}", case.apply(records)).as_bytes());
        // Reverse the snapshot's bytes before adding them to the checksum. A snapshot ends with its own CRC, and a CRC
        // over data followed by that data's CRC can be the same for any data.
        let mut saved = Vec::from(&case.state.snapshot().encode().unwrap()[..]);
        saved.reverse();
        sum = crc32c::crc32c_append(sum, &saved);
        receipts.extend(case.held_by(token));
    }
    sum
}

#[test]
fn format_5_gives_the_released_outcomes_and_states() {
    let sum = (0..24).fold(0, |sum, seed| sum ^ checksum(seed, None));
    assert_eq!(sum, 0x2b3b_cc42);
}

/// This test needs no assertion of its own, because `QueueFixture` checks the state after each entry.
#[test]
fn the_state_stays_consistent_through_a_switch_at_any_moment() {
    for seed in 0..8 {
        checksum(seed, Some(seed * 20));
    }
}
