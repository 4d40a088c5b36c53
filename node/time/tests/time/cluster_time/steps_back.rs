//! Simulates clusters whose clocks are all ahead of true time and are then corrected. Cluster time must follow them back.

use proptest::prelude::*;
use wiber_time::{MS, SECOND, SyncEvent};

use crate::support::{LOOPBACK, Machine, Net, World};

const HOUR_NS: i64 = 3_600 * SECOND;
/// Maximum time from the correction of a majority of clocks until all nodes have the right cluster time.
const FOLLOWS_WITHIN_NS: i64 = 4 * SECOND;
/// Like `FOLLOWS_WITHIN_NS`, but with one node missing. The limit is higher because the other nodes first wait for the
/// missing node's clock, and only then reset the cluster time.
const FOLLOWS_WITHOUT_ONE_WITHIN_NS: i64 = 5 * SECOND;

/// Starts a synchronised cluster of three nodes whose clocks are all ahead by about `ahead_ns`.
fn world_ahead_by(seed: u64, net: Net, ahead_ns: i64) -> World {
    let machines = [
        Machine::new(ahead_ns + 250 * MS, 0),
        Machine::new(ahead_ns - 40 * MS, 0),
        Machine::new(ahead_ns, 30_000),
    ];
    let mut world = World::new(seed, net, &machines);
    world.run(20 * SECOND);
    assert!(world.worst_bound_ns().is_some());
    assert!((world.cluster_error_ns(0) - ahead_ns).abs() < 500 * MS);
    world
}

#[test]
fn cluster_time_goes_back_when_a_majority_of_clocks_was_corrected() {
    let mut longest_ns = 0;
    for (seed, ahead_ns) in (0..).zip([2 * SECOND, HOUR_NS, 24 * HOUR_NS].repeat(10)) {
        let mut world = world_ahead_by(seed, LOOPBACK, ahead_ns);
        let (first, second, third) = [(0, 1, 2), (1, 2, 0), (2, 0, 1)][usize::try_from(seed % 3).unwrap()];
        world.set_wall(first, -ahead_ns);
        world.run(10 * SECOND);
        assert_eq!(world.cluster_steps(), [0; 3], "one corrected clock is outvoted");
        assert!((world.cluster_error_ns(first) - ahead_ns).abs() < 500 * MS);

        world.set_wall(second, -ahead_ns);
        longest_ns = longest_ns.max(world.run_until_correct());
        assert_eq!(world.cluster_steps(), [1; 3]);
        assert!(world.is_reported_wrong(third));

        world.set_wall(third, -ahead_ns);
        world.run(10 * SECOND);
        assert_eq!(world.cluster_steps(), [1; 3]);
        for node in &world.nodes {
            let by_ns = node.news.iter().find_map(|(_, news)| match news {
                SyncEvent::ClusterSet { by_ns } => Some(*by_ns),
                _ => None,
            });
            assert!((by_ns.unwrap() + ahead_ns).abs() < 500 * MS, "{by_ns:?}");
        }
    }
    println!("cluster time was right after {longest_ns} ns at most");
    assert!(longest_ns <= FOLLOWS_WITHIN_NS, "{longest_ns}");
}

#[test]
fn cluster_time_goes_back_while_a_node_is_down() {
    let mut longest_ns = 0;
    for seed in 0..20 {
        let mut world = world_ahead_by(seed, LOOPBACK, HOUR_NS);
        world.stop(2);
        world.run(5 * SECOND);
        world.set_wall(0, -HOUR_NS);
        world.run(i64::try_from(seed).unwrap() * 300 * MS);
        world.set_wall(1, -HOUR_NS);
        longest_ns = longest_ns.max(world.run_until_correct());
        // The third clock is still wrong when its node returns.
        world.start(2);
        world.run(3 * SECOND);
        assert!(world.run_until_correct() < SECOND);
        assert_eq!(world.cluster_steps(), [1, 1, 0]);
    }
    println!("cluster time was right after {longest_ns} ns at most");
    assert!(longest_ns <= FOLLOWS_WITHOUT_ONE_WITHIN_NS, "{longest_ns}");
}

#[test]
fn cluster_time_follows_clocks_that_are_set_ahead_and_back_again() {
    for seed in 0..10 {
        let mut world = world_ahead_by(seed, LOOPBACK, 0);
        for (steps, by_ns) in [(1, HOUR_NS), (2, -HOUR_NS), (3, -HOUR_NS), (4, HOUR_NS)] {
            for node in 0..3 {
                world.set_wall(node, by_ns);
                world.run(200 * MS);
            }
            world.run(5 * SECOND);
            assert!(world.worst_bound_ns().is_some());
            let error_ns = world.cluster_error_ns(1) - world.now_of(1).injected_ns;
            assert!(error_ns.abs() < 500 * MS, "{error_ns}");
            assert_eq!(world.cluster_steps(), [steps; 3]);
        }
        // Clocks that are wrong for a moment do not move cluster time.
        for by_ns in [-HOUR_NS, HOUR_NS] {
            (0..3).for_each(|node| world.set_wall(node, by_ns));
            world.run(500 * MS);
        }
        world.run(5 * SECOND);
        assert_eq!(world.cluster_steps(), [4; 3]);
    }
}

#[test]
fn a_node_that_restarts_during_the_correction_does_not_keep_the_wrong_time_alive() {
    for seed in 0..20 {
        let mut world = world_ahead_by(seed, LOOPBACK, HOUR_NS);
        (0..3).for_each(|node| world.set_wall(node, -HOUR_NS));
        world.stop(1);
        world.stop(2);
        world.run(i64::try_from(seed).unwrap() * 200 * MS);
        world.start(1);
        world.run_until_correct();
        world.start(2);
        world.run(5 * SECOND);
        assert!(world.run_until_correct() == 0);
        assert_eq!(world.cluster_steps(), [1, 0, 0]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// The checks of [`World::run`] must pass throughout: the error bounds hold, and cluster time never goes back while
    /// a node is synchronised.
    #[test]
    fn cluster_time_follows_any_correction_over_a_bad_network(
        seed in any::<u64>(),
        by_ns in prop_oneof![-48 * HOUR_NS..-2 * SECOND, 2 * SECOND..48 * HOUR_NS],
        pauses_ns in [0..5 * SECOND, 0..5 * SECOND, 0..5 * SECOND],
        restarted in proptest::option::of(0_usize..3),
    ) {
        let net = Net { least_ns: 5 * MS, usual_ns: 30 * MS, worst_ns: 400 * MS, lost_one_in: 20 };
        let mut world = world_ahead_by(seed, net, by_ns);
        for (node, pause_ns) in pauses_ns.into_iter().enumerate() {
            world.set_wall(node, -by_ns);
            if restarted == Some(node) {
                world.stop(node);
            }
            world.run(pause_ns);
        }
        if let Some(node) = restarted {
            world.start(node);
        }
        world.run_until_correct();
        world.run(20 * SECOND);
        prop_assert_eq!(world.run_until_correct(), 0);
    }
}
