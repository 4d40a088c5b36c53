//! Tests `GET /api/recording`. `reach/contents.rs` tests that a recording file contains no message contents.

use wiber_api::{
    recording::{Cursor, Frame, MarkKind, MomentKind, Recording},
    view::{ClusterView, LiveFrame, NodeView},
};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{home::TestGateway, socket::Socket, topics::call};

pub(crate) fn frames(recording: &Recording) -> impl Iterator<Item = Frame> {
    let mut cursor = Cursor::default();
    (0..=recording.last_frame()).map(move |frame| cursor.seek(recording, frame).unwrap().clone())
}

fn save(home: &TestGateway, query: &str) -> Recording {
    let answer = home.get(&format!("/api/recording?{query}"));
    assert_eq!(answer.status, 200, "{}", answer.text());
    Recording::open(answer.body).unwrap()
}

/// Appends each view from the live feed to `views`, until a node other than `old` is the leader. Returns the new
/// leader.
fn watch(socket: &mut Socket, views: &mut Vec<ClusterView>, old: &str) -> String {
    wait_for("a new leader", TIMEOUT, || {
        let mut view = views.last().cloned().unwrap_or_default();
        match serde_json::from_str(&socket.text()).unwrap() {
            LiveFrame::Snapshot { view: whole } => view = whole,
            LiveFrame::Change { seq, at_ms, change } => view.apply(seq, at_ms, change).unwrap(),
        }
        view.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
        let leader = view.leader().map(|node| node.id.clone());
        views.push(view);
        leader.filter(|leader| leader != old)
    })
}

#[test]
fn a_replay_of_a_failover_equals_the_live_feed_frame_by_frame() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&[]);
    call(&home, "POST orders/records", "before", 200);
    let (mut socket, mut live) = (Socket::open(home.port, "/live/cluster"), Vec::new());
    let old = watch(&mut socket, &mut live, "");
    call(&home, "POST orders/records", "watched", 200);
    assert_eq!(home.post(&format!("/cluster/node/{old}/kill"), "").status, 200);
    let new = watch(&mut socket, &mut live, &old);
    let last = live.last().unwrap();
    let term = last.leader().unwrap().status.as_ref().unwrap().term;
    let recording = wait_for("the election is recorded", TIMEOUT, || {
        Some(save(&home, "")).filter(|file| {
            file.times_ms().last() > Some(&last.at_ms) && file.election(Some(term)).story.is_some()
        })
    });

    assert!(recording.marks().iter().all(|mark| mark.kind == MarkKind::Gap));
    let replayed: Vec<_> = frames(&recording).collect();
    assert!(
        replayed[0].view.leader().is_none(),
        "it began before any page was open"
    );
    for view in &live {
        let frame = replayed.iter().find(|frame| frame.view.seq == view.seq).unwrap();
        assert_eq!(frame.view, *view);
        assert_eq!(frame.checks.as_ref().unwrap().lights.len(), 5);
    }
    let moments = recording.moments();
    assert!(
        moments.iter().any(|moment| moment.kind == MomentKind::Down),
        "{moments:?}"
    );
    assert!(
        moments
            .iter()
            .any(|moment| moment.text == format!("{new} leads term {term}.")),
        "{moments:?}"
    );

    let stretch = save(&home, &format!("from_ms={}&to_ms={}", live[0].at_ms, last.at_ms));
    assert_eq!(
        [0, stretch.last_frame()].map(|frame| stretch.times_ms()[frame]),
        [live[0].at_ms, last.at_ms]
    );
    assert!(stretch.election(Some(term)).story.is_some());
}

#[test]
fn a_stretch_outside_the_recording_is_refused_with_the_way_out() {
    let home = TestGateway::new(1);
    assert_eq!(
        frames(&save(&home, "seconds=60"))
            .next()
            .unwrap()
            .view
            .nodes
            .len(),
        1
    );
    for query in ["to_ms=5", "from_ms=9&to_ms=5", "from_ms=18446744073709551615"] {
        assert!(
            home.get(&format!("/api/recording?{query}"))
                .error_detail(404)
                .contains("Leave out")
        );
    }
    assert!(
        home.get("/api/recording?seconds=601")
            .error_detail(422)
            .contains("600")
    );
}
