//! Runs three gateways over links that lose and repeat frames.

use std::collections::BTreeSet;

use rand::{prelude::*, rngs::StdRng};

use super::*;

fn socket_identity(client: u32) -> Arc<SocketIdentity> {
    Arc::new(SocketIdentity {
        user: "ada".into(),
        client: client.to_string(),
        info: Some("\"".repeat(1_024)),
    })
}

/// Returns a gateway that has a user.
fn gateway_in_use(id: u64) -> Presence {
    let mut gateway = Presence::new(id);
    gateway.add_socket(Instant::now());
    gateway
}

/// Lets each gateway send a beacon and one numbered frame over three nodes. `copies` decides how many copies pass a node
/// between two gateways. Returns how many copies of numbered frames were sent.
fn exchange_through(
    all: &mut [Presence],
    now: Instant,
    mut copies: impl FnMut(usize, [usize; 2]) -> u32,
) -> usize {
    let mut sent = 0;
    for from in 0..all.len() {
        all[from].expire(now);
        let (beacon, frame, route) = (
            all[from].next_beacon(now),
            all[from].next_frame(now),
            all[from].choose_route(now),
        );
        for node in 0..3 {
            let frame = frame.as_ref().filter(|_| route.is_none_or(|route| route == node));
            sent += usize::from(frame.is_some());
            for text in beacon.iter().chain(frame) {
                assert!(text.len() <= MAX_RELAYED_BYTES);
                for (to, gateway) in all.iter_mut().enumerate() {
                    for _ in 0..copies(node, [from, to]) {
                        gateway.receive(node, serde_json::from_str(text).unwrap(), now);
                    }
                }
            }
        }
    }
    sent
}

fn exchange(all: &mut [Presence], now: Instant, mut copies: impl FnMut() -> u32) -> usize {
    exchange_through(all, now, |_, _| copies())
}

fn settle(all: &mut [Presence], now: Instant) {
    while exchange(all, now, || 1) > 0 {}
}

#[test]
fn after_lost_frames_and_restarts_all_gateways_agree_and_their_notices_add_up() {
    for seed in 0..20 {
        let (mut random, mut now) = (StdRng::seed_from_u64(seed), Instant::now());
        let mut all = [1_000, 1_001, 1_002].map(gateway_in_use);
        for step in 0..150 {
            let gateway = &mut all[random.random_range(0..3)];
            match random.random_range(0..60) {
                0 => *gateway = gateway_in_use(step.into()),
                1..30 => gateway.leave(random.random_range(0..=gateway.last_seat)),
                _ => drop(gateway.join("room", &socket_identity(step))),
            }
            now += HEARTBEAT_INTERVAL;
            exchange(&mut all, now, || random.random_range(0..3));
        }
        for _ in 0..20 {
            now += HEARTBEAT_INTERVAL;
            exchange(&mut all, now, || 1);
        }
        let seats = all.iter().flat_map(|gateway| gateway.own.values());
        let expected: BTreeSet<_> = seats.map(|seat| seat.who.client.clone()).collect();
        for gateway in &mut all {
            assert_eq!(gateway.counts("room"), [expected.len(), 1]);
            let mut told = BTreeSet::new();
            for (seat, kind) in gateway.take_notices() {
                assert!(match kind {
                    NoticeKind::Join => told.insert(seat.who.client.clone()),
                    _ => told.remove(&seat.who.client),
                });
            }
            assert_eq!(
                (&told, gateway.present_in("room").len()),
                (&expected, expected.len()),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn typing_arrives_once_and_a_crowd_beyond_the_queue_arrives_by_a_listing() {
    let (mut all, now) = ([1, 2].map(gateway_in_use), Instant::now());
    exchange(&mut all, now, || 3);
    all[0].typing("room", &socket_identity(0), "{}");
    exchange(&mut all, now, || 3);
    assert_eq!(all[1].take_notices().len(), 1);
    for client in 0..4_100 {
        all[0].join("room", &socket_identity(client));
    }
    assert!(all[0].unsent.len() < 1_000);
    settle(&mut all, now);
    assert_eq!(
        (all[1].present_in("room").len(), all[1].present_in("roo").len()),
        (4_100, 0)
    );
}

#[test]
fn a_new_info_reaches_other_gateways_without_a_second_join() {
    let (mut all, now) = ([1, 2].map(gateway_in_use), Instant::now());
    exchange(&mut all, now, || 1);
    let number = all[0].join("room", &socket_identity(0));
    let changed = Arc::new(SocketIdentity {
        info: None,
        ..(*socket_identity(0)).clone()
    });
    all[0].update(number, &changed);
    exchange(&mut all, now, || 1);
    for gateway in &mut all {
        assert_eq!(
            (gateway.present_in("room"), gateway.take_notices().len()),
            (vec![changed.clone()], 1)
        );
    }
}

#[test]
fn a_frame_takes_one_node_that_reaches_everybody_or_else_all() {
    let (mut all, mut now) = ([1, 2, 3].map(gateway_in_use), Instant::now());
    // The nodes that each gateway does not reach, and the copies that the first gateway must then send.
    for (lost, expected) in [
        ([None; 3], 1),
        ([None, Some(0), None], 1),
        ([Some(1); 3], 1),
        ([0, 1, 2].map(Some), 3),
    ] {
        let copies = |node, ends: [usize; 2]| u32::from(ends.iter().all(|end| lost[*end] != Some(node)));
        for step in [HEARTBEAT_INTERVAL, Duration::ZERO]
            .map(|step| [step; 3])
            .concat()
        {
            now += step;
            exchange_through(&mut all, now, copies);
        }
        all[0].typing("room", &socket_identity(0), "{}");
        assert_eq!(exchange_through(&mut all, now, copies), expected, "{lost:?}");
        assert_eq!(all.each_mut().map(|gateway| gateway.take_notices().len()), [1; 3]);
    }
}

#[test]
fn a_gateway_without_users_gets_nothing_and_catches_up_for_its_first_one() {
    let (mut all, mut now) = ([gateway_in_use(1), Presence::new(2)], Instant::now());
    for sockets in 1..3 {
        settle(&mut all, now);
        all[0].join("room", &socket_identity(0));
        assert_eq!(
            (exchange(&mut all, now, || 1), all[1].counts("room")),
            (0, [0, 0])
        );
        assert!(all[1].add_socket(now) && !all[1].finish_catching_up(now));
        settle(&mut all, now);
        assert!(all[1].finish_catching_up(now));
        assert_eq!(all[1].counts("room"), [sockets, 1]);
        all[1].remove_socket(now);
        for _ in 0..MUTE_DELAY.as_secs() {
            now += HEARTBEAT_INTERVAL;
            settle(&mut all, now);
        }
    }
}
