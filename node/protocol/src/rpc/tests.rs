use proptest::prelude::*;

use super::*;
use crate::codec::Wire as _;
use crate::{
    config::NetworkKind,
    ids::{LogId, Vote},
    membership::{Member, Membership},
};

fn header() -> Header {
    Header {
        group: GroupId(0),
        cluster: Some(ClusterId(77)),
        from: RaftId(1),
        target: Some(RaftId(2)),
        rpc_id: 99,
        lamport: 1234,
        traced: true,
        has_no_readers: false,
    }
}

fn sample_bodies() -> Vec<Body> {
    let requests = requests().into_iter().map(Body::Request);
    requests
        .chain(responses().into_iter().map(Body::Response))
        .collect()
}

/// The values that the sample frames consist of.
struct SampleValues {
    vote: Vote,
    log_id: Option<LogId>,
    member: Member,
    membership: Membership,
    formed: FormedCluster,
    hello: Hello,
}

fn sample_values() -> SampleValues {
    let vote = Vote {
        term: 3,
        voted_for: RaftId(1),
        committed: true,
    };
    let log_id = Some(LogId { term: 2, index: 40 });
    let member = Member {
        name: "n1".into(),
        host: "127.0.0.1".into(),
        port: 9101,
    };
    let membership = Membership {
        voter_sets: vec![[RaftId(1)].into()],
        members: [(RaftId(1), member.clone())].into(),
    };
    let formed = FormedCluster {
        cluster_id: ClusterId(5),
        founding: membership.clone(),
        awaited: vec![member.clone()],
    };
    let hello = Hello {
        frames: 7,
        run: 6,
        raft_id: RaftId(1),
        cluster: Some(ClusterId(5)),
        member: member.clone(),
        network: Some(NetworkKind::Wan),
        max_format: MaxFormat {
            format: 2,
            is_pinned: true,
        },
    };
    SampleValues {
        vote,
        log_id,
        member,
        membership,
        formed,
        hello,
    }
}

fn requests() -> Vec<Request> {
    let SampleValues {
        vote,
        log_id,
        member,
        membership,
        hello,
        ..
    } = sample_values();
    vec![
        Request::Probe(ProbeRequest {
            name: "n1".into(),
            configured: vec![member.clone()],
        }),
        Request::Join(JoinRequest {
            raft_id: RaftId(9),
            member: member.clone(),
        }),
        Request::Append(AppendRequest {
            vote,
            prev: log_id,
            leader_commit: None,
            entries: vec![Bytes::from_static(b"one"), Bytes::from_static(b"")],
        }),
        Request::Heartbeat(AppendRequest {
            vote,
            prev: log_id,
            leader_commit: log_id,
            entries: vec![],
        }),
        Request::Vote(VoteRequest {
            vote,
            last: log_id,
            leadership_transfer: true,
        }),
        Request::PreVote(VoteRequest {
            vote,
            last: None,
            leadership_transfer: false,
        }),
        Request::Transfer(TransferRequest {
            from_leader: vote,
            to: RaftId(3),
            last: log_id,
        }),
        Request::Snapshot(SnapshotChunk {
            vote,
            last: log_id,
            membership_log_id: None,
            membership,
            total_bytes: 10,
            offset: 4,
            data: Bytes::from_static(b"piece"),
        }),
        Request::Forward(ForwardRequest {
            term: 4,
            records: Bytes::from_static(b"batch"),
        }),
        Request::Grants { receiver: u64::MAX },
        Request::FollowersRead { term: 7 },
        Request::Advance(ForwardRequest {
            term: 3,
            records: Bytes::from_static(b"batch"),
        }),
        Request::Withdraw { receiver: 9 },
        Request::ReadIndex,
        Request::Entries { from: 3, to: 9 },
        Request::Configuration { known: Some(7) },
        Request::DiskReport { spends_reserve: true },
        Request::Hello(hello),
        Request::History(HistoryRequest { at: vec![1, 40] }),
    ]
}

fn responses() -> Vec<Response> {
    let SampleValues {
        vote,
        log_id,
        member,
        formed,
        hello,
        ..
    } = sample_values();
    vec![
        Response::Probe(ProbeReply {
            name: "n2".into(),
            raft_id: RaftId(2),
            formed: Some(formed.clone()),
            configured: vec![],
        }),
        Response::Join(JoinReply::Accepted(formed)),
        Response::Join(JoinReply::NotLeader(Some(member))),
        Response::Join(JoinReply::Refused("no".into())),
        Response::Append(AppendReply::Stored(log_id)),
        Response::Append(AppendReply::Conflict(LogId { term: 1, index: 2 })),
        Response::Append(AppendReply::HigherVote(vote)),
        Response::Vote(VoteReply {
            vote,
            last: log_id,
            granted: true,
        }),
        Response::PreVote(VoteReply {
            vote,
            last: None,
            granted: false,
        }),
        Response::Transfer(TransferReply::Accepted),
        Response::Transfer(TransferReply::VoteChanged {
            expected: vote,
            actual: vote,
        }),
        Response::Transfer(TransferReply::LogNotFlushed {
            expected: log_id,
            actual: None,
        }),
        Response::Snapshot(vote),
        Response::Forward(ForwardReply::Done(outcomes())),
        Response::Forward(ForwardReply::NotLeader),
        Response::Forward(ForwardReply::Unknown("why".into())),
        Response::Forward(ForwardReply::NoRoom),
        Response::ReadIndex(ReadIndexReply::Ready(log_id.expect("one"))),
        Response::ReadIndex(ReadIndexReply::NotLeader),
        Response::Grants(None),
        Response::Advance(true),
        Response::Grants(Some(vec![(300, 1), (7, 2)])),
        Response::ReadIndex(ReadIndexReply::Failed("why".into())),
        Response::Hello(hello),
        Response::Configuration(Some(std::sync::Arc::default())),
        Response::DiskReport(DiskReport {
            spare_bytes: 1,
            log_bytes: 2,
            capacity_bytes: 3,
            copy_bytes: 4,
            end_index: 5,
        }),
        Response::Entries(EntriesReply {
            leads: true,
            last: None,
            entries: vec!["one".into(), "two".into()],
        }),
        Response::History(HistoryReply {
            committed: log_id,
            marks: vec![
                None,
                log_id.map(|log_id| LogMark {
                    log_id,
                    from: 1,
                    hash: 7,
                    entry_crc: Some(9),
                }),
            ],
        }),
        Response::Refused("another cluster".into()),
    ]
}

fn outcomes() -> Vec<PublishOutcome> {
    vec![
        PublishOutcome::Published {
            offset: 1,
            lamport: 2,
        },
        PublishOutcome::Duplicate { offset: 3 },
        PublishOutcome::Conflict,
        PublishOutcome::TopicChanged { removed: u64::MAX },
        PublishOutcome::NoSuchTopic,
        PublishOutcome::TopicExists,
        PublishOutcome::DeleteDenied,
        PublishOutcome::TopicBusy,
        PublishOutcome::Sweeping {
            removed: 7,
            log_index: 300,
        },
        PublishOutcome::TopicFull,
        PublishOutcome::KeyMismatch { offset: 300 },
        PublishOutcome::TooManyTracked,
        PublishOutcome::TooManyDelayed,
        PublishOutcome::Delayed,
        PublishOutcome::NotDelayed,
        PublishOutcome::BatchRefused,
        PublishOutcome::NeedsFormat(2),
        PublishOutcome::NeedsFormat(3),
        PublishOutcome::NeedsFormat(4),
        PublishOutcome::Stream(crate::stream_op::StreamRefusal::MaxBytes),
    ]
}

/// The encoding must not change, because released nodes must read these frames. Add a separate test for a new kind of
/// frame.
#[test]
fn the_bytes_of_the_frames_do_not_change() {
    let header = header();
    let is_later = |body: &Body| {
        matches!(
            body,
            Body::Request(Request::Configuration { .. } | Request::DiskReport { .. })
                | Body::Response(Response::Configuration(_) | Response::DiskReport(_))
        )
    };
    let frames = sample_bodies()
        .into_iter()
        .filter(|body| !is_later(body))
        .flat_map(|body| Frame { header, body }.encode());
    assert_eq!(crc32c::crc32c(&frames.collect::<Vec<_>>()), 1_011_362_391);
}

#[test]
fn every_body_decodes_to_itself() {
    for body in sample_bodies() {
        let frame = Frame {
            header: header(),
            body,
        };
        assert_eq!(Frame::decode(frame.encode()).as_ref(), Ok(&frame));
    }
}

#[test]
fn a_truncated_frame_does_not_panic_and_trailing_bytes_are_refused() {
    for body in sample_bodies() {
        // A forward request with truncated records is still a valid frame. Only the decoder of the records rejects it.
        let self_delimiting = !matches!(body, Body::Request(Request::Forward(_) | Request::Advance(_)));
        let ignores_rest = matches!(
            body,
            Body::Request(Request::Hello(_)) | Body::Response(Response::Hello(_))
        );
        let bytes = Frame {
            header: header(),
            body,
        }
        .encode();
        for len in 0..bytes.len() {
            let cut = Frame::decode(bytes.slice(..len));
            assert!(
                // Older versions send a hello without its last nine bytes.
                cut.is_err() || !self_delimiting || (ignores_rest && len + 9 == bytes.len()),
                "{len} of {} bytes were enough",
                bytes.len()
            );
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(
            Frame::decode(longer.into()).is_ok(),
            !self_delimiting || ignores_rest
        );
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Frame::decode(bytes.into());
    }

    #[test]
    fn a_damaged_frame_does_not_panic(which in 0..33_usize, at: prop::sample::Index, value: u8) {
        let samples = sample_bodies();
        let body = samples[which % samples.len()].clone();
        let mut bytes = Frame { header: header(), body }.encode().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = value;
        let _ = Frame::decode(bytes.into());
    }
}

#[test]
fn a_hello_of_an_early_release_names_its_format() {
    let mut out = BytesMut::new();
    sample_values().hello.put(&mut out);
    // Such a release does not send the last three fields.
    out.truncate(out.len() - 9);
    let older = Hello::read(&mut Reader::new(out.freeze()), "hello").unwrap();
    let refusal = older.max_format.refusal("n2").unwrap();
    assert!(
        refusal.contains("up to 3") && refusal.ends_with("upgrade n2"),
        "{refusal}"
    );
    assert_eq!(MaxFormat::own(None).refusal("n2"), None);
}

#[test]
fn the_frames_for_a_snapshot_and_for_backups_decode_to_themselves() {
    for body in [
        Body::Request(Request::Cut { offset: 1 << 40 }),
        Body::Response(Response::Cut("part".into())),
        Body::Request(Request::MissingBackups {
            continuous: true,
            file: false,
        }),
        Body::Response(Response::MissingBackups),
        Body::Request(Request::ShortOfMemory),
        Body::Response(Response::ShortOfMemory),
        Body::Request(Request::IsLocated),
        Body::Response(Response::IsLocated(true)),
        Body::Request(Request::Found(FormedCluster {
            cluster_id: ClusterId(7),
            founding: Membership::default(),
            awaited: Vec::new(),
        })),
    ] {
        let frame = Frame {
            header: header(),
            body,
        };
        assert_eq!(Frame::decode(frame.encode()).as_ref(), Ok(&frame));
    }
}
