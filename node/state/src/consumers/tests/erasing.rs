//! Tests which data of deleted records a group keeps, and how much of that data each index segment stores.

use super::*;
use crate::Packer;

fn case_in_format(format: u32, keys: &str) -> GroupFixture {
    let mut case = GroupFixture::new(keys, set_order_by_key);
    case.change(&Change::Upkeep(Upkeep::Format(format, ClusterLimits::default())));
    case.join(1, 1_000);
    case
}

fn fail(case: &mut GroupFixture, offset: u64, error: String) {
    let (delay_ms, error) = (Some(3_600_000), Some(error));
    case.answer(offset, Verdict::Nack { delay_ms, error });
}

/// Takes a snapshot, and returns each of the `texts` that occurs in its encoded bytes.
fn texts_in_snapshot<'a>(case: &GroupFixture, texts: &[&'a str]) -> Vec<&'a str> {
    let snapshot = String::from_utf8_lossy(&case.state.snapshot().encode().unwrap()).into_owned();
    texts
        .iter()
        .copied()
        .filter(|text| snapshot.contains(text))
        .collect()
}

#[test]
fn an_erasure_removes_the_errors_and_keys_of_deleted_jobs() {
    const TEXTS: [&str; 7] = ["①", "②", "③", "④", "error 1", "error 3", "error 5"];
    for (format, kept) in [(3, &TEXTS[..]), (4, &["②", "③", "④", "error 5"])] {
        // The erasure below must keep two keys: ② because a worker still holds its job, and ③ because a later job also
        // uses it.
        let mut case = case_in_format(format, "①②③①④③");
        for offset in [1, 3, 5] {
            fail(&mut case, offset, format!("error {offset}"));
        }
        case.purge(5);
        let life = case
            .group()
            .job_history(&Key::group("t", "g"), &case.state.topics, 1);
        assert!(life.steps.len() >= 2 && life.steps.iter().all(|step| step.text.is_none()));
        let held = case.held_records(1);
        case.change(&Change::Upkeep(Upkeep::Erase));
        case.wait(1);
        assert_eq!(texts_in_snapshot(&case, &TEXTS), kept);
        assert_eq!(case.held_records(1), held, "no job is delivered earlier");
    }
}

#[test]
fn a_segment_has_only_what_has_changed_of_a_large_group() {
    let keys: String = ('\u{100}'..'\u{200}').collect();
    let mut case = case_in_format(4, &keys);
    for offset in 2..=256 {
        fail(&mut case, offset, format!("{offset:e>300}"));
    }
    let mut packer = Packer::default();
    let mut seal = |case: &mut GroupFixture| {
        case.change(&Change::Upkeep(Upkeep::Erase));
        let segment = case.state.index.unsaved_segments().last().unwrap();
        packer.pack(segment).unwrap().concat().len()
    };
    let whole = seal(&mut case);
    case.answer(1, Verdict::Ack);
    let changed = seal(&mut case);
    assert!(
        whole > 100_000 && changed < whole / 10,
        "{changed} of {whole} bytes"
    );
}
