use std::sync::{Arc, Weak};

use proptest::prelude::*;
use wiber_protocol::{
    event::{Ballot, EventKind, Leg, RpcKind, RpcMessage, TraceEvent},
    status::Role,
};

use super::*;
use crate::{
    fixture::{at_positions, cluster, killed_node, live_node},
    invariants::{Invariant, InvariantsReport, Light},
    view::{Change, ClusterEvent, ClusterView, NodeView},
};

fn initial_view() -> ClusterView {
    ClusterView {
        at_ms: 0,
        ..cluster(&[
            live_node("n1", Role::Leader, 1),
            live_node("n2", Role::Follower, 1),
        ])
    }
}

/// An event in which no two fields are equal.
fn event(seq: u64) -> TraceEvent {
    let kind = if seq.is_multiple_of(4) {
        RpcKind::Heartbeat
    } else {
        RpcKind::Append
    };
    TraceEvent {
        node: format!("n{}", 1 + seq % 3 / 2),
        seq,
        epoch: 1,
        lamport: 2,
        ts_us: 3,
        corrected_us: 4,
        kind: EventKind::Send,
        peer: Some("n3".into()),
        rpc: Some(RpcMessage {
            kind,
            id: seq.to_string(),
            leg: Leg::Request,
        }),
        term: 5,
        log_index: Some(6),
        records: Some(7),
        detail: Some("two\nlines".into()),
        topic: Some("orders".into()),
        offset: Some(8),
        first_index: Some(9),
        record_lamports: Some([10, 11]),
        ballot: Some(Box::new(Ballot {
            term: 12,
            last_term: 13,
            last_index: 14,
            granted: Some(true),
            silence_us: None,
        })),
    }
}

fn add_frame(recorder: &mut Recorder, at_ms: i64, nodes: Vec<NodeView>, trace: Vec<TraceEvent>) {
    let change = Change {
        nodes,
        trace,
        ..Change::default()
    };
    recorder
        .record_change(recorder.view().seq + 1, at_ms, change)
        .unwrap();
}

/// Returns a recorder with one frame a second.
fn idle_recorder(seconds: i64) -> Recorder {
    let mut recorder = Recorder::new(initial_view());
    for second in 1..=seconds {
        add_frame(&mut recorder, second * 1_000, vec![], vec![]);
    }
    recorder
}

fn save_recording(recorder: &Recorder) -> SavedRecording {
    recorder
        .save(i64::MIN..=i64::MAX, RecordingMetadata::default())
        .unwrap()
}

fn save_and_open(recorder: &Recorder) -> Recording {
    Recording::open(save_recording(recorder).into_bytes()).unwrap()
}

fn marks(recording: &Recording) -> Vec<(MarkKind, i64, i64)> {
    (recording
        .marks()
        .iter()
        .map(|mark| (mark.kind, mark.from_ms, mark.to_ms)))
    .collect()
}

#[test]
fn every_frame_equals_the_live_view_by_steps_and_by_jumps() {
    let (mut view, mut recorder) = (initial_view(), Recorder::new(initial_view()));
    let mut frames = vec![Frame {
        view: initial_view(),
        checks: None,
    }];
    for step in 1..150 {
        let change = Change {
            nodes: vec![at_positions(live_node("n1", Role::Leader, 1), [step / 3; 4])],
            trace: (step * 30..step * 30 + 30).map(event).collect(),
            ..Change::default()
        };
        let checks = InvariantsReport {
            lights: vec![Light {
                invariant: Invariant::OneLeader,
                checks: step / 7,
                violation: None,
            }],
        };
        view.apply(view.seq + 1, view.at_ms + 250, change.clone())
            .unwrap();
        recorder.set_checks(checks.clone());
        recorder.record_change(view.seq, view.at_ms, change).unwrap();
        frames.push(Frame {
            view: view.clone(),
            checks: Some(checks),
        });
    }
    let (recording, mut cursor) = (save_and_open(&recorder), Cursor::default());
    assert_eq!((recording.last_frame(), recorder.last_frame()), (149, 149));
    assert_eq!(marks(&recording), []);
    for frame in (0..150).chain([149, 140, 127, 64, 63, 0, 0, 100]) {
        assert!(
            cursor.seek(&recording, frame) == Ok(&frames[frame]),
            "frame {frame}"
        );
    }
}

#[test]
fn a_stretch_begins_with_the_frame_that_was_current_and_can_be_cut_again() {
    let recorder = idle_recorder(300);
    let stretch = recorder
        .save(70_500..=200_500, RecordingMetadata::default())
        .unwrap();
    assert_eq!(stretch.blocks.len(), 3);
    let stretch = Recording::open(stretch.into_bytes()).unwrap();
    let ends = |recording: &Recording| {
        [0, usize::MAX].map(|frame| Cursor::default().seek(recording, frame).unwrap().view.at_ms)
    };
    assert_eq!(ends(&stretch), [70_000, 200_000]);
    assert_eq!(
        ends(&Recording::open(stretch.export_frames(60..=125)).unwrap()),
        [130_000, 195_000]
    );
    assert!(recorder.save(-9..=-1, RecordingMetadata::default()).is_none());
}

#[test]
fn ten_minutes_are_kept_also_when_the_clock_is_set_back() {
    let mut recorder = idle_recorder(1_000);
    assert_eq!(save_and_open(&recorder).times_ms()[0], 400_000);
    assert!(recorder.last_frame() < 600 + 2 * limits::MAX_BLOCK_FRAMES);
    add_frame(&mut recorder, 0, vec![], vec![]);
    let recording = save_and_open(&recorder);
    assert_eq!((recording.times_ms()[0], marks(&recording)), (-KEPT_MS, vec![]));
}

#[test]
fn a_full_ring_frees_its_oldest_blocks_and_says_so() {
    let mut seed = 1_u64;
    let mut letter = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'#' + seed.to_be_bytes()[0] % 90)
    };
    let noise: String = (0..400_000).map(|_| letter()).collect();
    let (mut recorder, mut blocks) = (idle_recorder(0), Vec::new());
    for second in 1..=80 {
        let node = NodeView {
            host: noise.clone(),
            ..live_node("n2", Role::Follower, 1)
        };
        add_frame(&mut recorder, second * 1_000, vec![node], vec![]);
        if second % 40 == 0 {
            blocks.extend(save_recording(&recorder).blocks.iter().map(Arc::downgrade));
        }
    }
    let mut alive: Vec<_> = blocks.iter().filter_map(Weak::upgrade).collect();
    alive.sort_unstable_by_key(|block| block.as_ptr());
    alive.dedup();
    let bytes: usize = alive.iter().map(|block| block.len()).sum();
    assert!(
        (ring::RING_BYTES..=ring::RING_BYTES + ring::RETIRED_BYTES).contains(&bytes),
        "{bytes}"
    );
    let recording = save_and_open(&recorder);
    assert_eq!(
        marks(&recording),
        [(MarkKind::Shortened, 0, recording.times_ms()[0])]
    );
}

#[test]
fn a_flapping_node_shortens_the_recording_and_leaves_it_readable() {
    let mut recorder = idle_recorder(0);
    for step in 0..1_200 {
        add_frame(
            &mut recorder,
            step,
            vec![NodeView {
                live: step % 2 == 1,
                ..live_node("n2", Role::Follower, 1)
            }],
            vec![],
        );
    }
    assert_eq!(save_and_open(&recorder).marks()[0].kind, MarkKind::Shortened);
}

#[test]
fn thinning_keeps_votes_and_is_marked_like_gaps() {
    let mut recorder = idle_recorder(0);
    let vote = TraceEvent::new("n2", EventKind::Vote, 2);
    add_frame(&mut recorder, 100, vec![], (0..2_000).map(event).collect());
    add_frame(&mut recorder, 200, vec![], vec![vote.clone(), event(2_001)]);
    add_frame(&mut recorder, 6_000, vec![], vec![event(2_002)]);
    add_frame(&mut recorder, 9_000, vec![], vec![]);
    add_frame(&mut recorder, 12_000, vec![], vec![]);
    recorder.resume(ClusterView {
        seq: 900,
        at_ms: 13_000,
        ..initial_view()
    });
    let (recording, mut cursor) = (save_and_open(&recorder), Cursor::default());
    assert_eq!(
        marks(&recording),
        [
            (MarkKind::Gap, 200, 6_000),
            (MarkKind::Gap, 12_000, 13_000),
            (MarkKind::Thinned, 100, 200)
        ]
    );
    assert!(
        (cursor
            .seek(&recording, 3)
            .unwrap()
            .view
            .trace
            .iter()
            .rev()
            .take(2))
        .eq([&event(2_002), &vote])
    );
    assert_eq!(cursor.seek(&recording, 6).unwrap().view.seq, 900);
}

#[test]
fn the_moments_of_a_failover_are_the_loss_the_new_leader_and_the_return() {
    let mut recorder = idle_recorder(0);
    for node in [
        killed_node("n1", true),
        live_node("n2", Role::Candidate, 2),
        live_node("n2", Role::Leader, 2),
        live_node("n1", Role::Follower, 2),
    ] {
        add_frame(&mut recorder, 1, vec![node], vec![]);
    }
    let told = |recording: &Recording| -> Vec<_> {
        (recording
            .moments()
            .iter()
            .map(|moment| format!("{} {}", moment.frame, moment.text)))
        .collect()
    };
    let recording = save_and_open(&recorder);
    assert_eq!(
        told(&recording),
        ["1 n1 stops reporting.", "3 n2 leads term 2.", "4 n1 is up."]
    );
    assert_eq!(
        told(&Recording::open(recording.export_frames(2..=3)).unwrap()),
        ["1 n2 leads term 2."]
    );
}

#[test]
fn a_moment_names_all_lost_nodes_and_an_alarm_in_a_gap() {
    let mut recorder = Recorder::new(ClusterView {
        cluster_events: [].into(),
        ..initial_view()
    });
    add_frame(
        &mut recorder,
        1,
        vec![killed_node("n1", true), killed_node("n2", true)],
        vec![],
    );
    let alarm = ClusterEvent {
        seq: 1,
        at_ms: 1,
        order: 1,
        node: None,
        term: 1,
        text: "Disk full.".into(),
        alarm: true,
    };
    recorder.resume(ClusterView {
        cluster_events: [alarm].into(),
        ..recorder.view().clone()
    });
    let texts: Vec<_> = (save_and_open(&recorder)
        .moments()
        .iter()
        .map(|moment| moment.text.clone()))
    .collect();
    assert_eq!(texts, ["n1 stops reporting. n2 stops reporting.", "Disk full."]);
}

#[test]
fn a_foreign_newer_large_cut_or_changed_file_is_refused() {
    let refusal = |bytes: &[u8]| Recording::open(bytes.to_vec()).unwrap_err();
    assert_eq!(refusal(b"{}"), RecordingError::NotARecording);
    assert_eq!(refusal(b"wiber-recording 2\nanything"), RecordingError::Newer(2));
    assert_eq!(refusal(&vec![0; MAX_FILE_BYTES + 1]), RecordingError::TooLarge);
    let bytes = save_recording(&idle_recorder(70)).into_bytes();
    for at in "wiber-recording 1".len()..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 0x40;
        assert!(matches!(
            [refusal(&changed), refusal(&bytes[..at])],
            [RecordingError::Damaged(_), RecordingError::Damaged(_)]
        ));
    }
    assert!(file::inflate(&file::deflate(&vec![b' '; limits::MAX_JSON_BYTES + 1])).is_err());
}

#[test]
fn views_that_the_figures_cannot_draw_are_refused() {
    let node = || live_node("n1", Role::Leader, 1);
    let mut endless = node();
    endless.status.as_mut().unwrap().last_log_index = u64::MAX;
    let lanes = (0..100).map(|lane| TraceEvent::new(lane.to_string(), EventKind::Vote, 1));
    for view in [
        ClusterView {
            nodes: vec![node(), node()],
            ..initial_view()
        },
        ClusterView {
            nodes: vec![endless],
            ..initial_view()
        },
        ClusterView {
            nodes: (1..18)
                .map(|n| NodeView {
                    id: n.to_string(),
                    ..node()
                })
                .collect(),
            ..initial_view()
        },
        ClusterView {
            seq: u64::MAX,
            ..initial_view()
        },
        ClusterView {
            trace: lanes.collect(),
            ..initial_view()
        },
        ClusterView {
            trace: [TraceEvent {
                corrected_us: i64::MIN,
                ..event(1)
            }]
            .into(),
            ..initial_view()
        },
    ] {
        assert!(
            Cursor::default()
                .seek(&save_and_open(&Recorder::new(view)), 0)
                .is_err()
        );
    }
}

proptest! {
    #[test]
    fn a_head_with_any_counts_is_refused_or_shows_its_frames(
        counts in prop::array::uniform3(prop_oneof![0..70_usize, Just(64), Just(usize::MAX)]),
        frames in 0..72_usize,
    ) {
        let recorder = idle_recorder(70);
        let mut head = save_and_open(&recorder).head;
        [head.skipped, head.blocks[0].frames, head.blocks[1].frames] = counts;
        head.times_ms.truncate(frames);
        if let Ok(recording) = Recording::open(SavedRecording::new(&head, save_recording(&recorder).blocks).into_bytes()) {
            let mut cursor = Cursor::default();
            for frame in 0..frames {
                prop_assert!(cursor.seek(&recording, frame).map_or(true, |frame| frame.view.nodes == initial_view().nodes));
            }
            prop_assert!(Recording::open(recording.export_frames(5..=60)).is_ok());
        }
    }
}
