//! Tests that the diagram matches the trace, and that its labels never overlap.

use proptest::prelude::*;

use wiber_protocol::event::RpcKind;

use super::{
    super::{
        figure::HalfArrowEnd,
        filter::Filter,
        sample::*,
        scale::Axis,
        tell::{kind_name, leg_name},
    },
    messages::IN_FLIGHT_US,
    *,
};

fn crowded_election() -> Sample {
    let mut sample = Sample::default();
    sample.role("n2", "candidate: no leader for 412 ms");
    sample.role("n3", "candidate: no leader for 418 ms");
    for round in 0..8 {
        for (from, to) in [("n2", "n3"), ("n3", "n2"), ("n2", "n1"), ("n3", "n1")] {
            sample.rpc(
                from,
                to,
                if round % 2 == 0 {
                    RpcKind::PreVote
                } else {
                    RpcKind::Vote
                },
            );
        }
    }
    sample.role("n2", "leads term 7");
    sample.publish("n1", "n2", 1);
    sample
}

#[test]
fn a_publish_has_the_expected_arrows_and_marks() {
    let mut sample = Sample::default();
    sample.publish("n1", "n2", 9);
    let figure = draw_figure(&sample.events(), &Address::default());
    let arrows: Vec<(&str, &str, &str, &str)> = figure
        .arrows
        .iter()
        .map(|arrow| (arrow.word, arrow.leg, arrow.from.as_str(), arrow.to.as_str()))
        .collect();
    assert_eq!(
        arrows,
        [
            ("forward", "request", "n1", "n2"),
            ("append", "request", "n2", "n1"),
            ("append", "request", "n2", "n3"),
            ("ack", "response", "n1", "n2"),
            ("ack", "response", "n3", "n2"),
        ]
    );
    let marks: Vec<Mark> = figure.marks.iter().map(|marks| marks.mark).collect();
    assert_eq!(
        marks,
        [
            Mark::Dot,
            Mark::Append,
            Mark::Flush,
            Mark::Commit,
            Mark::Apply,
            Mark::Publish
        ]
    );
    assert_eq!(figure.writes.matches('M').count(), 3);
    assert!(figure.hops.is_some());
    assert!(
        figure
            .arrows
            .iter()
            .all(|arrow| arrow.line.from.0 < arrow.line.to.0 && !arrow.backwards)
    );
}

#[test]
fn heartbeats_are_hidden_by_default() {
    let mut sample = Sample::default();
    sample.publish("n1", "n2", 1);
    let without = draw_figure(&sample.events(), &Address::default()).arrows.len();
    sample.heartbeats("n2", 5);
    let quiet = draw_figure(&sample.events(), &Address::default());
    assert_eq!(quiet.arrows.len(), without);
    assert_eq!(quiet.bands[0].reason, "heartbeats");
    let all = draw_figure(
        &sample.events(),
        &Address {
            filter: Filter::default(),
            zoom: 50,
            ..Address::default()
        },
    );
    assert_eq!(all.arrows.len(), without + 5 * 2 * 2);
}

#[test]
fn only_the_newest_arrows_are_drawn() {
    let mut sample = Sample::default();
    for _ in 0..200 {
        sample.rpc("n1", "n2", RpcKind::Append);
    }
    let figure = draw_figure(&sample.events(), &Address::default());
    assert_eq!(figure.arrows.len(), 36);
    assert_eq!(figure.arrows.last().unwrap().rpc_id, format!("{:016x}", 200));
}

#[test]
fn a_send_without_a_receive_is_first_in_flight_and_then_lost() {
    let mut sample = Sample::default();
    sample.mark("n3", EventKind::Append);
    sample.lost_request("n1", "n3", RpcKind::Vote);
    sample.mark("n2", EventKind::Append);
    let end = |sample: &Sample| draw_figure(&sample.events(), &Address::default()).stubs[0].end;
    assert_eq!(end(&sample), HalfArrowEnd::InFlight);
    sample.wait_us(IN_FLIGHT_US);
    sample.mark("n2", EventKind::Append);
    assert_eq!(end(&sample), HalfArrowEnd::Lost);
    assert!(
        draw_figure(&sample.events(), &Address::default())
            .arrows
            .is_empty()
    );
}

#[test]
fn a_send_older_than_all_events_of_its_receiver_is_not_lost() {
    let mut sample = Sample::default();
    sample.lost_request("n1", "n3", RpcKind::Vote);
    sample.wait_us(2 * IN_FLIGHT_US);
    sample.mark("n3", EventKind::Append);
    assert_eq!(
        draw_figure(&sample.events(), &Address::default()).stubs[0].end,
        HalfArrowEnd::InFlight
    );
}

#[test]
fn a_false_clock_leaves_the_events_of_all_nodes_in_the_diagram() {
    for (skew_us, size) in [(5_000_000, "5.0 s"), (-3 * 86_400_000_000, "3 d")] {
        let mut sample = Sample::default();
        (0..100).for_each(|index| sample.publish("n1", "n2", index));
        let mut events = sample.events();
        for event in events.iter_mut().filter(|event| event.node == "n3") {
            event.ts_us += skew_us;
        }
        let figure = draw_figure(
            &events,
            &Address {
                axis: Axis::Raw,
                ..Address::default()
            },
        );
        for lane in 0..3 {
            assert!(
                figure
                    .spots
                    .iter()
                    .filter(|spot| spot.lane == lane && spot.x > 0.0)
                    .count()
                    > 5
            );
        }
        let [band] = &figure.bands[..] else {
            panic!("{:?}", figure.bands)
        };
        assert!(band.size.replace('\u{a0}', " ").starts_with(size), "{band:?}");
        assert_eq!(band.reason, "clocks differ");
    }
}

#[test]
fn a_lamport_jump_names_the_restarted_node() {
    let mut sample = Sample::default();
    sample.wait_us(60_000_000);
    sample.mark("n1", EventKind::Append);
    sample.rpc("n1", "n3", RpcKind::Append);
    let mut events = sample.events();
    for event in &mut events[1..] {
        event.lamport += 1 << 24;
    }
    assert_eq!(
        draw_figure(&events, &Address::default()).bands[0].reason,
        "events not shown"
    );
    for event in &mut events[2..4] {
        event.epoch += 60_000_000;
    }
    assert_eq!(
        draw_figure(&events, &Address::default()).bands[0].reason,
        "n3 restarted"
    );
}

#[test]
fn a_link_to_a_moment_shows_and_selects_its_event() {
    let mut sample = Sample::default();
    (0..50).for_each(|index| sample.publish("n1", "n2", index));
    let id = sample.role("n3", "asks for votes in term 2");
    let ms = sample.events().last().unwrap().corrected_us / 1_000;
    (50..100).for_each(|index| sample.publish("n1", "n2", index));
    let at = |ms| {
        draw_figure(
            &sample.events(),
            &Address {
                at: Some(Moment::Linked { ms }),
                ..Address::default()
            },
        )
    };
    assert!(id.identifies(&at(ms).selected.unwrap()));
    assert!((300.0..900.0).contains(&at(ms).event_position(&id).unwrap().x));
    assert_eq!(at(ms - 60_000).selected, None);
}

#[test]
fn a_link_to_an_election_selects_its_win_after_a_vote_in_the_same_millisecond() {
    let mut sample = Sample::default();
    sample.mark("n2", EventKind::Vote);
    let win = sample.role("n3", "leads term 2");
    let ms = sample.events()[0].corrected_us / 1_000;
    let address = Address {
        at: Some(Moment::Linked { ms }),
        ..Address::default()
    };
    assert!(win.identifies(&draw_figure(&sample.events(), &address).selected.unwrap()));
}

#[test]
fn a_wrong_clock_reverses_arrows_only_on_the_raw_axis() {
    let mut sample = Sample::default();
    sample.rpc("n1", "n2", RpcKind::Append);
    let mut events = sample.events();
    for event in events.iter_mut().filter(|event| event.node == "n1") {
        event.ts_us += 5_000;
    }
    let backwards = |axis| {
        let figure = draw_figure(
            &events,
            &Address {
                axis,
                ..Address::default()
            },
        );
        figure
            .arrows
            .iter()
            .map(|arrow| arrow.backwards)
            .collect::<Vec<_>>()
    };
    assert_eq!(backwards(Axis::Raw), [true, false]);
    assert_eq!(backwards(Axis::Corrected), [false, false]);
    assert_eq!(backwards(Axis::Lamport), [false, false]);
}

#[test]
fn events_concurrent_with_the_selected_one_are_faint() {
    let mut sample = Sample::default();
    sample.publish("n1", "n2", 1);
    let selected = sample.mark("n2", EventKind::Commit);
    sample.publish("n3", "n2", 2);
    let figure = draw_figure(
        &sample.events(),
        &Address {
            selected: Some(selected),
            ..Address::default()
        },
    );
    let cone = figure.cone.unwrap();
    assert!(cone.past_x < cone.future_x);
    assert!(
        figure
            .arrows
            .iter()
            .any(|arrow| arrow.relation == Some(Relation::Past))
    );
    assert!(
        figure
            .arrows
            .iter()
            .any(|arrow| arrow.relation == Some(Relation::Future))
    );
    assert!(figure.marks.iter().any(|marks| marks.faint));
}

#[test]
fn the_labels_of_a_crowded_election_do_not_overlap() {
    for axis in Axis::ALL {
        let figure = draw_figure(
            &crowded_election().events(),
            &Address {
                axis,
                ..Address::default()
            },
        );
        let labelled = figure.labels.len();
        assert!(
            labelled >= 12,
            "{axis:?}: only {labelled} labels of {} arrows",
            figure.arrows.len()
        );
        assert!(
            figure.labels.iter().any(|label| label.word == "leads term 7"),
            "{axis:?}"
        );
        assert_labels_disjoint(&figure);
    }
}

fn assert_labels_disjoint(figure: &Figure) {
    for (place, label) in figure.labels.iter().enumerate() {
        let rect = label.rect();
        for other in &figure.labels[..place] {
            assert!(!rect.touches(&other.rect()), "{label:?} touches {other:?}");
        }
        for spot in &figure.spots {
            assert!(
                !rect.touches(&Rect::around(spot.x, spot.y, 3.0)),
                "{label:?} covers {:?}",
                spot.event
            );
        }
    }
}

#[test]
fn an_empty_trace_draws_only_the_lanes() {
    let figure = draw_figure(&[], &Address::default());
    assert!(figure.arrows.is_empty() && figure.spots.is_empty());
    assert_eq!(figure.lanes.len(), 3);
}

#[test]
fn an_event_of_an_unknown_node_is_not_drawn() {
    let mut sample = Sample::default();
    sample.rpc("n1", "n9", RpcKind::Append);
    assert!(
        draw_figure(&sample.events(), &Address::default())
            .arrows
            .is_empty()
    );
}

proptest! {
    #[test]
    fn every_arrow_matches_a_send_and_a_receive(steps in random_events(), axis in prop::sample::select(Axis::ALL.to_vec())) {
        let events = play(&steps).events();
        let figure = draw_figure(&events, &Address { axis, ..Address::default() });
        for arrow in &figure.arrows {
            let ends: Vec<&TraceEvent> = events.iter()
                .filter(|event| event.rpc.as_ref().is_some_and(|rpc| {
                    rpc.id == arrow.rpc_id && leg_name(rpc.leg) == arrow.leg && kind_name(rpc.kind) == arrow.kind
                }))
                .collect();
            prop_assert_eq!(ends.len(), 2);
            let send = ends.iter().find(|event| event.kind == EventKind::Send).unwrap();
            let receive = ends.iter().find(|event| event.kind == EventKind::Receive).unwrap();
            prop_assert_eq!((&send.node, &receive.node), (&arrow.from, &arrow.to));
            prop_assert_eq!((send.lamport, receive.lamport), (arrow.send_lamport, arrow.receive_lamport));
        }
        prop_assert!(figure.spots.iter().all(|spot| (0.0..1_260.0).contains(&spot.x)));
        assert_labels_disjoint(&figure);
    }

    #[test]
    fn a_pause_keeps_the_picture(steps in random_events()) {
        let events = play(&steps).events();
        let live = draw_figure(&events, &Address::default());
        let at = live.middle_us().map(|us| Moment::Exact { us });
        prop_assert_eq!(draw_figure(&events, &Address { at, ..Address::default() }).spots, live.spots);
    }
}

impl crate::timeline::figure::Label {
    /// Returns the rectangle that the label covers.
    fn rect(&self) -> Rect {
        Rect {
            x: self.x,
            y: self.y - writing::BASELINE,
            width: writing::width(&self.word, &self.number),
            height: writing::LINE_HEIGHT,
        }
    }
}

#[test]
fn reads_do_not_push_a_message_out_of_the_diagram() {
    let mut sample = Sample::default();
    sample.publish("n1", "n2", 9);
    let before = draw_figure(&sample.events(), &Address::default());
    for _ in 0..50 {
        sample.wait_us(8_000_000);
        sample.rpc("n1", "n2", RpcKind::ReadIndex);
    }
    assert_eq!(
        draw_figure(&sample.events(), &Address::default()).arrows,
        before.arrows
    );
}
