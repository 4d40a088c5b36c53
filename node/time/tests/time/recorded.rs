//! Tests the clock measurements with a recording of three real processes.
//!
//! The processes measured each other's clocks for 75 seconds on loopback, while a compiler was running on the same two
//! processors. For 15 seconds, the cluster also handled 88,000 messages a second. The clock of n3 ran 30 ppm fast.
//!
//! Each line of the recording is a sample: the peer, the four timestamps in nanoseconds, and the true offset between
//! the two monotonic clocks. To make another recording, run `wiber-node … --log clock=trace` and take the lines that
//! contain `sample`.

use std::collections::BTreeMap;

use wiber_time::{
    Interval, SECOND, US,
    drift::Drift,
    filter::{Filter, Sample},
};

const LOOPBACK_RECORDING: &str = include_str!("../traces/loopback.txt");

struct RecordedSample {
    peer: &'static str,
    sample: Sample,
    truth_ns: i64,
}

fn recorded_samples() -> impl Iterator<Item = RecordedSample> {
    LOOPBACK_RECORDING.lines().map(|line| {
        let mut words = line.split(' ');
        let peer = words.next().expect("a name");
        let numbers: Vec<i64> = words.map(|word| word.parse().expect("a number")).collect();
        let [t1, t2, t3, t4, truth_ns] = numbers[..] else {
            panic!("{line}");
        };
        RecordedSample {
            peer,
            sample: Sample::from_timestamps(t1, t2, t3, t4).expect("possible timestamps"),
            truth_ns,
        }
    })
}

#[derive(Default)]
struct Measured {
    filter: Filter,
    drift: Drift,
    bounds_ns: Vec<i64>,
    last_at_ns: i64,
}

#[test]
fn every_recorded_sample_and_estimate_contains_the_true_offset() {
    let mut peers: BTreeMap<&str, Measured> = BTreeMap::new();
    for RecordedSample {
        peer,
        sample,
        truth_ns,
    } in recorded_samples()
    {
        let measured = peers.entry(peer).or_default();
        assert!(
            sample.offset.contains(truth_ns),
            "{sample:?} does not contain {truth_ns}"
        );
        assert!(
            measured.filter.push(sample, measured.drift.rate_ppb()),
            "no clock jumped"
        );
        let best = *measured
            .filter
            .best(sample.at_ns, measured.drift.rate_ppb())
            .unwrap();
        assert!(measured.drift.push(best), "no rate changed");
        let estimate = best.offset_at(sample.at_ns, measured.drift.rate_ppb());
        assert!(
            estimate.contains(truth_ns),
            "{estimate:?} does not contain {truth_ns}"
        );
        measured.bounds_ns.push(estimate.radius());
        measured.last_at_ns = sample.at_ns;
    }
    for (peer, rate_ppb) in [("n2", 0), ("n3", 30_000)] {
        let measured = &peers[peer];
        assert!(measured.bounds_ns.len() > 300);
        assert!(
            measured.drift.rate_ppb().contains(rate_ppb),
            "{peer}: {:?}",
            measured.drift.rate_ppb()
        );
        assert!((measured.drift.slope_ppb().unwrap() - rate_ppb).abs() < 1_000);
        // The error bound must settle within one second: from then on, it must be as small as it is after a minute.
        let settled = &measured.bounds_ns[40..];
        assert!(
            settled.iter().all(|bound_ns| *bound_ns <= 200 * US),
            "{:?}",
            settled.iter().max()
        );
        assert!(measured.last_at_ns > 60 * SECOND);
    }
}

/// Checks that the filter's estimate of the offset is more accurate than the newest sample.
#[test]
fn the_filter_is_better_than_the_newest_sample() {
    let (mut worst_raw_ns, mut worst_filtered_ns) = (0, 0);
    let mut filter = Filter::default();
    let rate = Interval::around(0, 40_000);
    for RecordedSample { sample, truth_ns, .. } in recorded_samples().filter(|one| one.peer == "n2") {
        filter.push(sample, rate);
        let best = filter
            .best(sample.at_ns, rate)
            .unwrap()
            .offset_at(sample.at_ns, rate);
        worst_raw_ns = worst_raw_ns.max((sample.offset.middle() - truth_ns).abs());
        worst_filtered_ns = worst_filtered_ns.max((best.middle() - truth_ns).abs());
    }
    assert!(
        worst_raw_ns > 2 * worst_filtered_ns,
        "{worst_raw_ns} {worst_filtered_ns}"
    );
}
