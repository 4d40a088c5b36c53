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

/// Lets each gateway send one frame. `copies` decides how many copies of that frame each gateway receives.
fn exchange(all: &mut [Presence], now: Instant, mut copies: impl FnMut() -> u32) {
    for from in 0..all.len() {
        all[from].forget_silent(now);
        let Some(frame) = all[from].next_frame(now) else {
            continue;
        };
        assert!(frame.len() <= MAX_RELAYED_BYTES);
        for to in &mut *all {
            (0..copies()).for_each(|_| to.receive(serde_json::from_str(&frame).unwrap(), now));
        }
    }
}

#[test]
fn after_lost_frames_and_restarts_all_gateways_agree_and_their_notices_add_up() {
    for seed in 0..20 {
        let (mut random, mut now) = (StdRng::seed_from_u64(seed), Instant::now());
        let mut all = [1_000, 1_001, 1_002].map(Presence::new);
        for step in 0..150 {
            let gateway = &mut all[random.random_range(0..3)];
            match random.random_range(0..60) {
                0 => *gateway = Presence::new(step.into()),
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
    let (mut all, now) = ([1, 2].map(Presence::new), Instant::now());
    exchange(&mut all, now, || 3);
    all[0].typing("room", &socket_identity(0), "{}");
    exchange(&mut all, now, || 3);
    assert_eq!(all[1].take_notices().len(), 1);
    for client in 0..4_100 {
        all[0].join("room", &socket_identity(client));
    }
    assert!(all[0].unsent.len() < 1_000);
    (0..700).for_each(|_| exchange(&mut all, now, || 1));
    assert_eq!(
        (all[1].present_in("room").len(), all[1].present_in("roo").len()),
        (4_100, 0)
    );
}

#[test]
fn a_new_info_reaches_other_gateways_without_a_second_join() {
    let (mut all, now) = ([1, 2].map(Presence::new), Instant::now());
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
