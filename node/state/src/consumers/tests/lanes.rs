//! Tests lanes and their limits.

use std::collections::{BTreeMap, BinaryHeap};

use wiber_protocol::{
    jobs::DeferScope,
    lanes::LaneWait,
    settings::{LaneChanges, Rate},
};

use super::*;

impl GroupFixture {
    /// Makes a group that puts each job in a lane named after the first part of its key.
    fn with_lanes(keys: &str, set: impl FnOnce(&mut GroupChanges)) -> Self {
        Self::in_format_4(keys, |group| {
            (group.lanes, group.ack_timeout_ms) = (Some(1), Some(86_400_000));
            set(group);
        })
    }

    fn set_lane(&mut self, lane: &str, set: impl FnOnce(&mut LaneChanges)) -> PublishOutcome {
        let (lane, mut changes) = (lane.to_owned(), LaneChanges::default());
        set(&mut changes);
        self.apply_action(WorkAction::SetLane { lane, changes })
    }

    fn key_at(&self, offset: u64) -> String {
        let row = self.state.topics.table("t").and_then(|table| table.get(offset));
        row.and_then(|row| row.key()).unwrap_or("-").to_owned()
    }

    /// Pulls, and returns the keys.
    fn pull_keys(&mut self, max: u64) -> String {
        let offsets = self.pull_offsets(max);
        offsets.into_iter().map(|offset| self.key_at(offset)).collect()
    }

    /// Returns `(lane, waiting jobs, running jobs, reason for waiting)` for each lane.
    fn lanes(&self) -> Vec<(String, u64, u64, Option<LaneWait>)> {
        let list = self
            .state
            .lanes(&Key::group("t", "g"), self.clock_ms, "", 99)
            .unwrap();
        list.lanes
            .into_iter()
            .map(|of| (of.lane, of.waiting, of.running, of.why))
            .collect()
    }

    fn lane_wait_reasons(&self) -> Vec<Option<LaneWait>> {
        self.lanes().into_iter().map(|lane| lane.3).collect()
    }

    /// Applies `records`, and then the empty entries that become due. Skips the slow check of the encoding.
    fn apply_quickly(&mut self, mut records: Vec<Record>) {
        let clock_ms = self.clock_ms;
        while !records.is_empty()
            || self
                .state
                .consumers
                .next_wake_ms()
                .is_some_and(|ms| ms <= clock_ms)
        {
            let records = std::mem::take(&mut records);
            self.change(&Change::Records(Batch { clock_ms, records }));
        }
    }

    fn fill_quickly(&mut self, key: &str, count: usize) {
        let extras = Extras {
            key: Some(key.to_owned()),
            ..Extras::default()
        };
        self.apply_quickly(vec![record("t", extras); count]);
    }

    /// Simulates `workers` members until they have acknowledged `jobs` jobs. `time_ms` computes a job's run time from
    /// its key and a random number. Returns `(jobs done, total run time)` for each key.
    fn run_jobs(
        &mut self,
        workers: u64,
        jobs: u64,
        time_ms: impl Fn(&str, u64) -> u64,
    ) -> BTreeMap<String, (u64, u64)> {
        let (mut sums, mut ends, mut random) = (BTreeMap::<_, (u64, u64)>::new(), BinaryHeap::new(), 1_u64);
        let join = |token| {
            let joiner = Joiner {
                token,
                max_in_flight: 1,
                limit: u64::MAX,
                extends: false,
                address: None,
            };
            work_record("g", WorkAction::Join(joiner))
        };
        self.apply_quickly((1..=workers).map(join).collect());
        let mut free: Vec<_> = (1..=workers).collect();
        for _ in 0..jobs {
            for token in free.drain(..) {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let offset = self.held_records(token)[0].0;
                let ms = time_ms(&self.key_at(offset), random >> 33);
                ends.push(std::cmp::Reverse((self.clock_ms + ms, token, offset, ms)));
            }
            let (end_ms, token, offset, ms) = ends.pop().unwrap().0;
            let sum = sums.entry(self.key_at(offset)).or_default();
            (*sum, self.clock_ms) = ((sum.0 + 1, sum.1 + ms), end_ms);
            let (receipt, verdict) = (self.receipt(offset), Verdict::Ack);
            self.apply_quickly(vec![work_record("g", WorkAction::Answer { receipt, verdict })]);
            free.push(token);
        }
        sums
    }
}

const fn rate(count: u64, per_ms: u64) -> Rate {
    Rate { count, per_ms }
}

#[test]
fn a_new_lane_starts_within_a_round_and_a_backlog_takes_no_place_in_the_group() {
    let sizes = [10, 1_000].map(|backlog| {
        let mut case = GroupFixture::with_lanes("", |_| {});
        for key in ["a.1", "b.1", "c.1"] {
            case.fill_quickly(key, backlog);
        }
        assert_eq!(case.pull_keys(4), "a.1b.1c.1a.1");
        case.publish_keys("z");
        assert_eq!(case.pull_keys(5), "b.1c.1za.1b.1");
        case.group().encoded_bytes()
    });
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn weights_share_the_jobs_with_any_number_of_workers() {
    for (workers, spread_ms) in [(1, 40), (2, 40), (3, 40), (3, 1), (40, 40)] {
        let mut case = GroupFixture::with_lanes("", |_| {});
        case.set_lane("a", |lane| lane.weight = Some(3));
        for key in ["b", "a"] {
            case.fill_quickly(key, 3_200);
        }
        let sums = case.run_jobs(workers, 4_000, |_, random| 1 + random % spread_ms);
        assert!((965..1_040).contains(&sums["b"].0), "{workers} workers: {sums:?}");
    }
}

#[test]
fn a_heavy_lane_gets_its_share_among_more_lanes_than_workers() {
    for (workers, weight, others) in [(3, 3, "bc"), (2, 5, "bcdefghij"), (5, 5, "bcd")] {
        let mut case = GroupFixture::with_lanes("", |_| {});
        case.set_lane("a", |lane| lane.weight = Some(weight));
        case.fill_quickly("a", 600);
        for key in others.chars() {
            case.fill_quickly(&key.to_string(), 130);
        }
        let sums = case.run_jobs(workers, 100 * (weight + others.len() as u64), |_, random| {
            20 + random % 9
        });
        assert!(
            sums["a"].0.abs_diff(100 * weight) <= 2 * weight,
            "{workers} workers: {sums:?}"
        );
    }
}

#[test]
fn a_job_whose_node_is_lost_does_not_use_up_the_share_of_its_lane() {
    let mut case = GroupFixture::with_lanes("b", |_| {});
    case.apply_action(WorkAction::Join(Joiner {
        token: 9,
        max_in_flight: 1,
        limit: 1,
        extends: true,
        address: None,
    }));
    case.apply_action(WorkAction::Leave {
        token: 9,
        parting: Parting::Dismissed { sent: u64::MAX },
    });
    case.set_lane("a", |lane| lane.weight = Some(3));
    for key in ["b", "a"] {
        case.fill_quickly(key, 400);
    }
    let sums = case.run_jobs(3, 400, |_, random| 1 + random % 9);
    assert!((96..105).contains(&sums["b"].0), "{sums:?}");
}

#[test]
fn a_heavy_lane_need_not_wait_for_the_rest_of_a_round() {
    let mut case = GroupFixture::with_lanes("abcdabcd", |_| {});
    case.set_lane("u", |lane| lane.weight = Some(2));
    case.pull_offsets(1);
    case.publish_keys("uuu");
    assert_eq!(case.pull_keys(5), "ubcdu");
}

#[test]
fn a_mistyped_filter_can_be_corrected_until_a_worker_asks() {
    let mut case = GroupFixture::with_lanes("aab", |_| {});
    case.pull_offsets(2);
    for keys in ["typo", ">"] {
        case.configure_group(|group| group.keys = Some(keys.into()));
        case.publish_keys("c");
    }
    assert_eq!(
        (case.counts(), case.pull_offsets(9).len()),
        ("3 waiting, 2 running".into(), 3)
    );
}

#[test]
fn a_paused_lane_stays_paused_when_it_is_split_and_a_locked_key_is_named() {
    let mut case = GroupFixture::with_lanes("12aa", set_order_by_key);
    case.set_lane("n", |lane| lane.paused = Some(true));
    case.configure_group(|group| (group.lanes, group.ack_timeout_ms) = (Some(2), None));
    assert_eq!(case.pull_offsets(1), [3]);
    let paused = Some(LaneWait::LanePaused);
    assert_eq!(
        case.lane_wait_reasons(),
        [Some(LaneWait::Order), None, paused, paused]
    );
}

#[test]
fn a_lane_with_slow_jobs_gets_no_more_workers() {
    let mut case = GroupFixture::with_lanes("", |_| {});
    for key in ["slow", "quick"] {
        case.fill_quickly(key, 1_500);
    }
    let sums = case.run_jobs(
        8,
        1_400,
        |key, random| if key == "slow" { 200 } else { 10 } + random % 3,
    );
    assert!(
        sums["slow"].1.abs_diff(sums["quick"].1) < sums["slow"].1 / 10,
        "{sums:?}"
    );
}

#[test]
fn a_job_that_may_not_start_holds_no_place_and_the_list_says_why() {
    let mut case = GroupFixture::with_lanes("aaabbbccc-", |group| {
        (group.max_running, group.lane_max_running) = (Some(Some(4)), Some(Some(1)));
    });
    case.set_lane("b", |lane| lane.paused = Some(true));
    case.set_lane("c", |lane| lane.max_running = Some(Some(3)));
    assert_eq!(case.pull_keys(9), "ac-c");
    let lane = |name: &str, waiting, running, why| (name.to_owned(), waiting, running, why);
    let expected = [
        lane("(none)", 0, 1, None),
        lane("a", 2, 1, Some(LaneWait::LaneMaxRunning)),
        lane("b", 3, 0, Some(LaneWait::LanePaused)),
        lane("c", 1, 2, Some(LaneWait::MaxRunning)),
    ];
    assert_eq!(
        (case.lanes(), case.counts()),
        (expected.into(), "6 waiting, 4 running".into())
    );
    case.cancel(&[10]);
    assert_eq!(case.pull_keys(9), "");
    let (receipt, verdict) = (case.receipt(10), Verdict::Ack);
    case.apply_action(WorkAction::Answer { receipt, verdict });
    assert_eq!(case.pull_keys(9), "c");
}

#[test]
fn a_rate_counts_repeats_and_outlives_an_empty_lane() {
    let mut case = GroupFixture::with_lanes("a", |group| group.lane_rate = Some(Some(rate(2, 1_000))));
    case.join(1, 9);
    case.answer(1, NACK);
    case.answer(1, Verdict::Ack);
    case.advance_time(500);
    case.publish_keys("ab");
    assert_eq!(
        (case.held_records(1), case.lane_wait_reasons()),
        (vec![(3, 1)], vec![Some(LaneWait::LaneRate), None])
    );
    case.advance_time(500);
    assert_eq!(case.held_records(1).len(), 1);
    case.advance_time(1);
    assert_eq!(case.held_records(1).len(), 2);
    for offset in [2, 3] {
        case.answer(offset, Verdict::Ack);
    }
    case.advance_time(2_000);
    case.publish_keys("-");
    assert_eq!(case.group().backlog.lane_count(), Some(1));
}

#[test]
fn a_group_without_lanes_keeps_its_order_under_a_rate_and_pays_nothing_after_it() {
    let mut case = GroupFixture::in_format_4(&"ab-".repeat(7), |group| group.rate = Some(Some(rate(3, 100))));
    for first in [1, 4] {
        assert_eq!(
            (case.pull_offsets(9), case.pull_offsets(9)),
            (vec![first, first + 1, first + 2], vec![])
        );
        assert_eq!(case.lanes()[0].1, 19 - first);
        case.advance_time(101);
    }
    case.configure_group(|group| group.rate = Some(None));
    case.join(1, 99);
    assert!(
        case.held_records(1)
            .into_iter()
            .map(|(offset, _)| offset)
            .eq(7..=21)
    );
    assert!(!case.group().backlog.has_lanes());
}

#[test]
fn a_deferred_lane_holds_back_no_other() {
    let mut case = GroupFixture::with_lanes("aabb", |_| {});
    case.pull_offsets(1);
    case.answer(
        1,
        Verdict::Defer {
            delay_ms: 500,
            scope: DeferScope::Lane,
        },
    );
    assert_eq!(
        (case.pull_offsets(9), case.lane_wait_reasons()[0]),
        (vec![3, 4], Some(LaneWait::LaneDeferred))
    );
    case.advance_time(500);
    assert_eq!(case.pull_offsets(9), [1, 2]);
}

#[test]
fn each_job_starts_once_and_in_the_order_of_its_key_while_the_lanes_change() {
    for has_order in [false, true] {
        let mut case = GroupFixture::queue(0, |group| group.order = has_order.then_some(Order::Key));
        case.publish_keys(&"1111122a2-bb3311a-".repeat(3));
        let keys: Vec<_> = (0..=54).map(|offset| case.key_at(offset)).collect();
        let mut done = Vec::new();
        for parts in [1, 2, 1, 0, 2, 2, 0].into_iter().cycle().take(60) {
            let running = case.pull_offsets(3);
            case.configure_group(|group| group.lanes = Some(parts));
            for offset in running {
                case.answer(offset, Verdict::Ack);
                done.push(usize::try_from(offset).unwrap());
            }
            assert_eq!(case.stored_offsets("t").len(), 54 - done.len());
        }
        assert_eq!((done.len(), case.counts()), (54, "54 done".into()));
        assert!(
            keys.iter()
                .all(|key| done.iter().filter(|at| keys[**at] == *key).is_sorted())
        );
    }
}

#[test]
fn beyond_the_limit_the_further_lanes_share_one() {
    let mut case = GroupFixture::with_lanes("abcdefghijkl", |group| group.lane_max_running = Some(Some(1)));
    case.publish_keys("abcxyz");
    assert_eq!(case.pull_keys(99), "abcdefghijklx");
    assert_eq!(
        case.lanes()[0],
        ("(rest)".to_owned(), 2, 1, Some(LaneWait::LaneMaxRunning))
    );
    for offset in [4, 5] {
        case.answer(offset, Verdict::Ack);
    }
    assert_eq!(
        (case.pull_keys(99), case.counts()),
        ("y".into(), "4 waiting, 12 running, 2 done".into())
    );
}

#[test]
fn a_crashing_job_goes_alone_but_not_past_a_limit() {
    let mut case = GroupFixture::with_lanes("a", |group| group.lane_rate = Some(Some(rate(2, 1_000))));
    for token in 1..=2 {
        case.join(token, 9);
        case.crash(token);
    }
    case.publish_keys("ab");
    case.join(3, 9);
    case.advance_time(1_001);
    assert_eq!(case.held_records(3), [(3, 1)]);
    case.answer(3, Verdict::Ack);
    assert_eq!(case.held_records(3), [(1, 3)]);
}

#[test]
fn a_crashing_job_is_not_overtaken_by_its_lane_for_ever() {
    let mut case = GroupFixture::with_lanes("a", |group| group.lane_max_running = Some(Some(1)));
    for token in 1..=2 {
        case.join(token, 9);
        case.crash(token);
    }
    case.set_lane("a", |lane| lane.paused = Some(true));
    case.publish_keys("aabc");
    case.join(3, 1);
    case.join(4, 2);
    case.set_lane("a", |lane| lane.paused = Some(false));
    assert_eq!(
        (case.held_records(3), case.held_records(4)),
        (vec![(4, 1)], vec![(5, 1)])
    );
    case.answer(4, Verdict::Ack);
    assert_eq!(case.held_records(3), [(1, 3)]);
}

#[test]
fn a_plan_offers_only_jobs_and_members_hear_only_of_lost_ones() {
    let mut case = GroupFixture::with_lanes("1231", |group| group.keys = Some("n.1".into()));
    assert_eq!([case.pull_offsets(1), case.pull_offsets(1)].concat(), [1]);
    let plan = case.state.plan_deliveries(
        &Key::group("t", "g"),
        case.group(),
        0,
        ChoiceLimits::for_record_count(9, 0),
    );
    assert_eq!(plan.offsets, [4]);

    let mut case = GroupFixture::with_lanes("abbaa", |group| group.lane_max_running = Some(Some(1)));
    case.join(1, 9);
    for offset in [2, 3] {
        case.answer(offset, Verdict::Ack);
    }
    case.purge(4);
    case.answer(1, Verdict::Ack);
    assert_eq!(
        (case.held_records(1), case.group().skipped_ranges(0).count()),
        (vec![(4, 1)], 0)
    );
    case.purge(6);
    case.answer(4, Verdict::Ack);
    assert_eq!(case.group().skipped_ranges(0).collect::<Vec<_>>(), [[1, 5, 5]]);
}

#[test]
fn a_wrong_setting_is_refused() {
    let mut case = GroupFixture::in_format_4("", |_| {});
    let weigh = |lane: &mut LaneChanges| lane.weight = Some(2);
    let refusals = [
        case.configure_group(|group| group.lane_rate = Some(Some(rate(1, 1)))),
        case.set_lane("a", weigh),
    ];
    assert_eq!(refusals, [PublishOutcome::Work(WorkOutcome::NeedsLanes); 2]);
    case.configure_group(|group| group.lanes = Some(1));
    assert_eq!(
        case.set_lane("a.b", weigh),
        PublishOutcome::Work(WorkOutcome::NoLane)
    );
    let special = (0..1_000).map(|number| {
        let mut changes = LaneChanges::default();
        weigh(&mut changes);
        work_record(
            "g",
            WorkAction::SetLane {
                lane: number.to_string(),
                changes,
            },
        )
    });
    case.apply(special.collect());
    assert_eq!(
        case.set_lane("a", weigh),
        PublishOutcome::Work(WorkOutcome::TooManyLanes)
    );
}

#[test]
fn a_lane_that_is_left_from_other_parts_has_the_same_settings_after_a_restart() {
    let per_ms = 60_000;
    let mut case = GroupFixture::with_lanes("1", |group| {
        (group.lanes, group.lane_rate) = (Some(2), Some(Some(Rate { count: 1, per_ms })));
    });
    case.change(&Change::Upkeep(Upkeep::Format(5, ClusterLimits::default())));
    assert_eq!(case.pull_offsets(1), [1]);
    case.configure_group(|group| group.lanes = Some(1));
    case.set_lane("n", |lane| lane.max_running = Some(Some(1)));
    assert_eq!(
        (case.group().backlog.lane_count(), case.state.check()),
        (Some(3), Ok(()))
    );
}

#[test]
fn the_jobs_behind_a_deleted_backlog_run_under_a_limit() {
    for (format, taken) in [(4, ""), (5, "c")] {
        for erases in [false, true] {
            let mut case = GroupFixture::in_format_4("ab", |group| group.max_running = Some(Some(1)));
            case.change(&Change::Upkeep(Upkeep::Format(format, ClusterLimits::default())));
            case.publish_keys("c");
            case.purge(3);
            if erases {
                case.change(&Change::Upkeep(Upkeep::Erase));
            }
            case.wait(if erases { 1 } else { 2_000 });
            case.wait(1);
            assert_eq!(case.pull_keys(1), taken, "format {format}, erases: {erases}");
        }
    }
}
