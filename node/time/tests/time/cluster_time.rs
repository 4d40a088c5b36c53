//! Simulates the clocks of whole clusters. During each test, the test support checks that the measured offsets are
//! correct, that the nodes agree on cluster time, and that cluster time never goes back while a node is synchronised.

mod steps_back;

use wiber_time::{MS, SECOND, SyncEvent, US};

use crate::support::{LOOPBACK, Machine, Net, SeededRng, World};

fn skewed_machines() -> [Machine; 3] {
    [
        Machine::new(250 * MS, 0),
        Machine::new(-40 * MS, 0),
        Machine::new(0, 30_000),
    ]
}

#[test]
fn skewed_clocks_synchronise_within_seconds_and_reach_a_small_bound_within_a_minute() {
    for seed in 0..20 {
        let mut world = World::new(seed, LOOPBACK, &skewed_machines());
        world.run(3 * SECOND);
        assert!(
            world.worst_bound_ns().is_some(),
            "seed {seed}: not synchronised after 3 s"
        );
        world.run(57 * SECOND);
        let bound_ns = world.worst_bound_ns().unwrap();
        assert!(
            bound_ns <= 200 * US,
            "seed {seed}: ± {bound_ns} ns after a minute"
        );
        assert!(world.spread_ns() < 100 * US, "seed {seed}: {}", world.spread_ns());
        assert!(world.offsets_checked > 500 && world.readings_checked > 500);
    }
}

#[test]
fn a_clock_five_seconds_off_is_reported_within_three_seconds() {
    for seed in 0..20 {
        let mut world = World::new(seed, LOOPBACK, &skewed_machines());
        world.run(20 * SECOND);
        world.set_wall(2, if seed % 2 == 0 { 5 * SECOND } else { -5 * SECOND });
        let mut waited_ns = 0;
        while !world.is_reported_wrong(2) {
            world.run(50 * MS);
            waited_ns += 50 * MS;
            assert!(waited_ns <= 3 * SECOND, "seed {seed}: not reported");
        }
        // Cluster time must still follow the two correct clocks.
        world.run(5 * SECOND);
        assert!(world.worst_bound_ns().is_some());
        world.set_wall(2, if seed % 2 == 0 { -5 * SECOND } else { 5 * SECOND });
        world.run(3 * SECOND);
        assert!(!world.is_reported_wrong(2));
        assert_eq!(world.cluster_steps(), [0; 3]);
        let agrees = world.nodes[0]
            .news
            .iter()
            .any(|(_, news)| matches!(news, SyncEvent::AgreesAgain { name } if name == "n3"));
        assert!(agrees);
    }
}

#[test]
fn a_clock_that_is_wrong_from_the_start_is_outvoted() {
    let mut machines = skewed_machines();
    machines[0] = Machine::new(-7_200 * SECOND, 0);
    let mut world = World::new(5, LOOPBACK, &machines);
    world.run(5 * SECOND);
    assert!(world.is_reported_wrong(0));
    // Cluster time lies between the two correct clocks, because the wrong clock is ignored.
    let now = world.now_of(1);
    let cluster_ns = world.stamp(1).cluster_ns;
    assert!((cluster_ns - now.wall_ns).abs() < 100 * MS);
}

#[test]
fn without_a_majority_of_agreeing_clocks_nodes_are_unsynchronised() {
    let machines = [
        Machine::new(0, 0),
        Machine::new(10 * SECOND, 0),
        Machine::new(-10 * SECOND, 0),
    ];
    let mut world = World::new(1, LOOPBACK, &machines);
    world.run(10 * SECOND);
    for node in 0..3 {
        assert!(!world.is_synchronised(node));
        assert_eq!(
            world.nodes[node].clock_sync.last_unsynchronised_reason(),
            Some("no 2 of 3 clocks agree")
        );
    }
    // The clocks agree at first. Then two of them are set, so that all three differ.
    let mut world = World::new(1, LOOPBACK, &skewed_machines());
    world.run(10 * SECOND);
    world.set_wall(0, 10 * SECOND);
    world.set_wall(1, -10 * SECOND);
    world.run(3 * SECOND);
    assert!((0..3).all(|node| !world.is_synchronised(node)));
}

#[test]
fn an_isolated_node_is_unsynchronised_after_the_lease() {
    let mut world = World::new(2, LOOPBACK, &skewed_machines());
    world.run(10 * SECOND);
    world.isolate(0, true);
    world.run(3_500 * MS);
    assert!(!world.is_synchronised(0));
    assert_eq!(
        world.nodes[0].clock_sync.last_unsynchronised_reason(),
        Some("hears 1 of 3 clocks")
    );
    assert!(world.is_synchronised(1) && world.is_synchronised(2));
    // After an hour, the isolated node is connected again and must become synchronised.
    world.run(3_600 * SECOND);
    world.isolate(0, false);
    world.run(10 * SECOND);
    assert!(
        world.worst_bound_ns().is_some(),
        "{:?}",
        world.nodes[0].clock_sync.last_unsynchronised_reason()
    );
}

#[test]
fn a_restarted_node_adopts_the_time_of_the_others() {
    let mut world = World::new(3, LOOPBACK, &skewed_machines());
    world.run(30 * SECOND);
    for node in [0, 1, 2, 0] {
        world.stop(node);
        world.run(5 * SECOND);
        let others: Vec<_> = (0..3).filter(|other| *other != node).collect();
        assert!(others.iter().all(|other| world.is_synchronised(*other)));
        world.start(node);
        world.run(2 * SECOND);
        assert!(
            world.is_synchronised(node),
            "{:?}",
            world.nodes[node].clock_sync.last_unsynchronised_reason()
        );
    }
    // Cluster time never jumped, because each restarted node adopted it from the others.
    let steps: u64 = world
        .nodes
        .iter()
        .map(|node| node.clock_sync.cluster_steps())
        .sum();
    assert_eq!(steps, 0);
}

#[test]
fn after_a_machine_slept_cluster_time_is_set_ahead_once() {
    let mut world = World::new(4, LOOPBACK, &skewed_machines());
    world.run(20 * SECOND);
    let before_ns = world.stamp(0).cluster_ns;
    world.suspend_all(8 * 3_600 * SECOND);
    world.run(12 * SECOND);
    for node in 0..3 {
        assert!(
            world.is_synchronised(node),
            "{:?}",
            world.nodes[node].clock_sync.last_unsynchronised_reason()
        );
        assert_eq!(world.nodes[node].clock_sync.cluster_steps(), 1);
        assert!(world.stamp(node).cluster_ns - before_ns > 8 * 3_600 * SECOND);
    }
}

/// Regression: after one machine had been suspended for an hour, its node reported itself as synchronised, although its
/// cluster time was an hour behind.
#[test]
fn a_machine_that_slept_alone_is_unsynchronised_until_it_hears_the_others() {
    for (seed, slept_ns) in [(1, 3_600 * SECOND), (2, 20 * SECOND), (3, 300 * MS)] {
        let mut world = World::new(seed, LOOPBACK, &skewed_machines());
        world.run(20 * SECOND);
        world.suspend_one(2, slept_ns);
        assert!(!world.is_synchronised(2), "after {slept_ns} ns");
        world.run(5 * SECOND);
        assert!(
            world.worst_bound_ns().is_some(),
            "{:?}",
            world.nodes[2].clock_sync.last_unsynchronised_reason()
        );
        assert!(world.spread_ns() < MS, "{}", world.spread_ns());
    }
}

#[test]
fn a_clock_whose_rate_changed_during_an_hour_of_silence_is_measured_right() {
    let mut world = World::new(7, LOOPBACK, &skewed_machines());
    world.run(90 * SECOND);
    world.isolate(2, true);
    for minute in 0..70 {
        world.run(60 * SECOND);
        // The clock's rate changes by 4,800 ppb a minute, a little less than the 5,000 ppb that the measurement
        // tolerates.
        if minute >= 60 {
            world.set_rate(2, 30_000 + (minute - 59) * 4_800);
        }
    }
    world.isolate(2, false);
    world.run(30 * SECOND);
    assert!(world.worst_bound_ns().is_some());
}

#[test]
fn cluster_time_of_a_single_node_that_is_hours_behind_is_not_adopted() {
    let mut world = World::new(8, LOOPBACK, &skewed_machines());
    world.run(10 * SECOND);
    // n1 and n2 restart with wall clocks that are five hours ahead, so they start a new cluster time. n3 keeps the old
    // one.
    world.stop(0);
    world.stop(1);
    for node in 0..3 {
        world.set_wall(node, 5 * 3_600 * SECOND);
    }
    world.start(0);
    world.start(1);
    world.run(20 * SECOND);
    assert!(world.worst_bound_ns().is_some());
    let now = world.now_of(0);
    assert!((world.stamp(0).cluster_ns - now.wall_ns).abs() < SECOND);
}

#[test]
fn cluster_time_approaches_the_middle_of_the_agreeing_clocks() {
    let mut world = World::new(
        11,
        LOOPBACK,
        &[Machine::new(0, 0), Machine::new(0, 0), Machine::new(0, 0)],
    );
    world.run(10 * SECOND);
    for node in 0..3 {
        world.set_wall(node, -3 * MS);
    }
    world.run(1_200 * SECOND);
    let off_ns = world.stamp(0).cluster_ns - world.now_of(0).wall_ns;
    assert!(off_ns.abs() < MS, "{off_ns}");
}

/// Regression: a wrong clock was reported again after every update of the member list.
#[test]
fn an_outvoted_clock_is_reported_once() {
    let mut world = World::new(9, LOOPBACK, &skewed_machines());
    world.run(10 * SECOND);
    world.set_wall(2, 5 * SECOND);
    for _ in 0..20 {
        world.run(500 * MS);
        world.resend_member_list();
    }
    let told = |news: &&(i64, SyncEvent)| matches!(news.1, SyncEvent::Outvoted { .. });
    assert_eq!(world.nodes[0].news.iter().filter(told).count(), 1);
    assert!(world.is_reported_wrong(2));
}

#[test]
fn a_paused_process_is_measured_right_when_it_resumes() {
    for seed in 0..10 {
        let mut world = World::new(seed, LOOPBACK, &skewed_machines());
        world.run(20 * SECOND);
        world.pause(1, 20 * SECOND);
        world.run(10 * SECOND);
        assert!(world.is_synchronised(0) && world.is_synchronised(2));
        let suspicion = world.nodes[0].clock_sync.peers()[0].suspicion(world.now_of(0).mono_ns);
        assert!(suspicion.unwrap() > 50.0);
        world.run(13 * SECOND);
        assert!(world.worst_bound_ns().is_some());
    }
}

#[test]
fn bounds_hold_for_hours_of_drift_faults_and_bad_networks() {
    let wide = Net {
        least_ns: 5 * MS,
        usual_ns: 30 * MS,
        worst_ns: 400 * MS,
        lost_one_in: 20,
    };
    for (seed, net, size, minutes) in [
        (1, LOOPBACK, 3, 180),
        (2, wide, 3, 90),
        (3, LOOPBACK, 5, 30),
        (4, wide, 5, 30),
    ] {
        let mut rng = SeededRng(seed);
        let mut rates: Vec<i64> = (0..size).map(|_| rng.between(-80_000, 80_000)).collect();
        let machines: Vec<Machine> = rates
            .iter()
            .map(|rate_ppb| Machine::new(rng.between(-200 * MS, 200 * MS), *rate_ppb))
            .collect();
        let mut world = World::new(seed, net, &machines);
        for _ in 0..minutes {
            world.run(60 * SECOND);
            let node = usize::try_from(rng.between(0, i64::from(size) - 1)).unwrap();
            match rng.between(0, 9) {
                0 => {
                    // Correct all clocks first, so that only this one is wrong. Another test covers two wrong clocks.
                    correct_wall_clocks(&mut world);
                    world.set_wall(node, rng.between(-7_200 * SECOND, 7_200 * SECOND));
                }
                1 => {
                    world.stop(node);
                    world.run(rng.between(SECOND, 30 * SECOND));
                    world.start(node);
                }
                2 => {
                    world.isolate(node, true);
                    world.run(rng.between(SECOND, 120 * SECOND));
                    world.isolate(node, false);
                }
                3 => world.pause(node, rng.between(MS, 30 * SECOND)),
                4 => world.suspend_all(rng.between(SECOND, 3_600 * SECOND)),
                5 => {
                    // All clocks are set to the same wrong time, one after the other.
                    correct_wall_clocks(&mut world);
                    let by_ns = rng.between(-7_200 * SECOND, 7_200 * SECOND);
                    for node in 0..world.nodes.len() {
                        world.set_wall(node, by_ns);
                        world.run(rng.between(0, 5 * SECOND));
                    }
                }
                // The clocks' rates change a little, as they do in real machines when the temperature changes.
                _ => {
                    for (node, rate_ppb) in rates.iter_mut().enumerate() {
                        *rate_ppb += rng.between(-1_000, 1_000);
                        world.set_rate(node, *rate_ppb);
                    }
                }
            }
        }
        correct_wall_clocks(&mut world);
        world.run(60 * SECOND);
        assert!(
            world.worst_bound_ns().is_some(),
            "seed {seed}: the healed cluster is not synchronised"
        );
        for node in 0..world.nodes.len() {
            let error_ns = world.cluster_error_ns(node);
            assert!(error_ns.abs() < 1_100 * MS, "seed {seed}: wrong by {error_ns} ns");
        }
        let hours = world.now_ns / (3_600 * SECOND);
        let (offsets, readings) = (world.offsets_checked, world.readings_checked);
        println!("seed {seed}: {hours} h, {offsets} offsets and {readings} pairs of readings compared");
        assert!(offsets > 100_000 && readings > 50_000);
    }
}

fn correct_wall_clocks(world: &mut World) {
    for node in 0..world.nodes.len() {
        let wrong_ns = world.now_of(node).injected_ns;
        world.set_wall(node, -wrong_ns);
    }
}
