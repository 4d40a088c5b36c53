//! Tests of the transcript: no message is shown twice, no gap stays unnoticed, and no unsent message is lost.

use proptest::prelude::*;

use super::{super::delivery::Receipt, *};

fn message(offset: u64, id: &str) -> MessageView {
    MessageView {
        kind: "MSG".into(),
        topic: "dm:alice:bob".into(),
        message_id: id.into(),
        offset,
        timestamp: 1_729_459_200.5,
        corrected_ts: 1_729_459_200.5,
        logical_time: offset * 10,
        clock_type: "logical".into(),
        text: format!("alice: text of {id}"),
        display: String::new(),
        sender: None,
        binary_bytes: None,
        quiet: false,
        deletes: None,
        event: None,
        target: None,
    }
}

fn offsets(transcript: &Transcript) -> Vec<u64> {
    transcript
        .lines()
        .iter()
        .filter_map(|line| match line {
            Line::Stored(stored, _) => Some(stored.view.offset),
            _ => None,
        })
        .collect()
}

fn delivery(transcript: &Transcript, id: &str) -> Option<Delivery> {
    transcript.lines().into_iter().find_map(|line| match line {
        Line::Outgoing(outgoing) if outgoing.message_id == id => Some(outgoing.delivery),
        _ => None,
    })
}

#[test]
fn the_socket_continues_after_the_history() {
    let mut transcript = Transcript::from_history(vec![message(7, "a"), message(8, "b")]);
    assert_eq!(transcript.expected_offset(), 9);
    assert_eq!(transcript.check_continuity(9), SocketContinuity::Contiguous);
    assert_eq!(transcript.receive(message(8, "b")), Arrival::Duplicate);
    assert_eq!(transcript.receive(message(9, "c")), Arrival::Next);
    assert_eq!(offsets(&transcript), [7, 8, 9]);
}

#[test]
fn a_message_after_a_gap_is_not_added() {
    let mut transcript = Transcript::from_history(vec![message(1, "a")]);
    assert_eq!(
        transcript.receive(message(4, "d")),
        Arrival::Gap {
            expected: 2,
            found: 4
        }
    );
    assert_eq!(offsets(&transcript), [1]);
    assert_eq!(transcript.expected_offset(), 2);
}

#[test]
fn deleted_messages_are_shown_as_a_deleted_range() {
    let mut transcript = Transcript::from_history(vec![message(1, "a")]);
    assert_eq!(transcript.check_continuity(5), SocketContinuity::AfterDeletion);
    assert_eq!(transcript.receive(message(5, "e")), Arrival::Next);
    assert!(matches!(transcript.lines()[1], Line::Deleted { from: 2, to: 4 }));
}

#[test]
fn a_topic_that_ends_before_the_known_messages_was_replaced() {
    let mut transcript = Transcript::from_history(vec![message(1, "a"), message(2, "b")]);
    transcript.queue("own".into(), "alice", "hello").unwrap();
    assert_eq!(transcript.check_continuity(1), SocketContinuity::HistoryReplaced);
    assert_eq!(transcript.expected_offset(), 3);
    transcript.clear_stored();
    assert!(!transcript.is_loaded());
    transcript.load(vec![message(1, "x")]);
    assert_eq!(offsets(&transcript), [1]);
    assert_eq!(transcript.expected_offset(), 2);
    // The unsent message is kept.
    assert_eq!(delivery(&transcript, "own"), Some(Delivery::Waiting));
}

#[test]
fn a_different_message_at_a_known_offset_means_that_the_history_was_replaced() {
    let mut transcript = Transcript::from_history(vec![message(1, "a")]);
    assert_eq!(
        transcript.receive(message(1, "z")),
        Arrival::HistoryReplaced { offset: 1 }
    );
    transcript.clear_stored();
    assert_eq!(transcript.expected_offset(), 1);
    assert_eq!(transcript.receive(message(1, "z")), Arrival::Next);
}

#[test]
fn an_empty_topic_starts_at_offset_1() {
    let mut transcript = Transcript::from_history(Vec::new());
    assert_eq!(transcript.expected_offset(), 1);
    assert_eq!(transcript.check_continuity(1), SocketContinuity::Contiguous);
    assert_eq!(transcript.receive(message(1, "a")), Arrival::Next);
}

#[test]
fn a_message_is_sent_then_acknowledged_then_stored() {
    let mut transcript = Transcript::default();
    transcript.queue("m1".into(), " alice ", "  hello ").unwrap();
    assert_eq!(delivery(&transcript, "m1"), Some(Delivery::Waiting));
    let sent = transcript.send_next(100).unwrap();
    assert_eq!((sent.sender.as_str(), sent.text.as_str()), ("alice", "  hello "));
    assert_eq!(delivery(&transcript, "m1"), Some(Delivery::Sending));
    transcript.handle_publish_answer("m1", "OK published m1 1 42", 103);
    let receipt = Receipt {
        offset: Some(1),
        logical_time: Some(42),
        duplicate: false,
        took_us: 3,
    };
    assert_eq!(
        delivery(&transcript, "m1"),
        Some(Delivery::Acknowledged(receipt.clone()))
    );
    assert_eq!(transcript.send_next(104), None);
    assert_eq!(transcript.receive(message(1, "m1")), Arrival::Next);
    assert_eq!(delivery(&transcript, "m1"), None);
    let Line::Stored(stored, _) = &transcript.lines()[0] else {
        panic!("the message is not among the stored ones")
    };
    assert_eq!(
        stored.own,
        Some(OwnDelivery {
            sent: 1,
            first_sent_us: Some(100),
            receipt: Some(receipt)
        })
    );
}

#[test]
fn a_message_that_arrives_before_its_acknowledgement_is_shown_once() {
    let mut transcript = Transcript::default();
    transcript.queue("m1".into(), "alice", "hello").unwrap();
    transcript.send_next(0).unwrap();
    transcript.receive(message(1, "m1"));
    assert!(!transcript.is_unconfirmed("m1"));
    transcript.handle_publish_answer("m1", "OK published m1 1 42", 5);
    assert_eq!(transcript.lines().len(), 1);
    let Line::Stored(stored, _) = &transcript.lines()[0] else {
        panic!("the message is not among the stored ones")
    };
    let receipt = stored.own.as_ref().unwrap().receipt.as_ref().unwrap();
    assert_eq!((receipt.logical_time, receipt.took_us), (Some(42), 5));
}

#[test]
fn a_message_without_an_answer_is_sent_again_with_the_same_id() {
    let mut transcript = Transcript::default();
    transcript.queue("m1".into(), "alice", "hello").unwrap();
    transcript.send_next(0).unwrap();
    transcript.mark_unconfirmed("m1", "no answer");
    assert_eq!(
        delivery(&transcript, "m1"),
        Some(Delivery::Unknown {
            sent: 1,
            why: "no answer".into()
        })
    );
    let again = transcript.send_next(500).unwrap();
    assert_eq!(again.message_id, "m1");
    assert_eq!(
        delivery(&transcript, "m1"),
        Some(Delivery::Unknown {
            sent: 2,
            why: "no answer".into()
        })
    );
    transcript.handle_publish_answer("m1", "OK duplicate m1 1 42", 510);
    let Some(Delivery::Acknowledged(receipt)) = delivery(&transcript, "m1") else {
        panic!("the message is not acknowledged")
    };
    assert!(receipt.duplicate);
    assert_eq!(receipt.took_us, 510);
}

#[test]
fn an_answer_other_than_ok_does_not_acknowledge() {
    let mut transcript = Transcript::default();
    transcript.queue("m1".into(), "alice", "hello").unwrap();
    transcript.send_next(0).unwrap();
    transcript.handle_publish_answer("m1", "ERR timeout_waiting_commit", 5);
    assert!(matches!(
        delivery(&transcript, "m1"),
        Some(Delivery::Unknown { .. })
    ));
}

#[test]
fn unconfirmed_messages_are_restored_with_their_ids() {
    let mut transcript = Transcript::default();
    for (id, text) in [("m1", "one"), ("m2", "two"), ("m3", "three"), ("m4", "four")] {
        transcript.queue(id.into(), "alice", text).unwrap();
    }
    transcript.send_next(0).unwrap();
    transcript.handle_publish_answer("m1", "OK published m1 1 42", 5);
    transcript.send_next(6).unwrap();
    let kept = transcript.unconfirmed();
    assert_eq!(kept.iter().map(|kept| kept.sent).collect::<Vec<_>>(), [1, 0, 0]);

    // The page is opened again. In the meantime, the cluster has stored m1 and m3.
    let mut transcript = Transcript::from_history(vec![message(1, "m1"), message(2, "m3")]);
    transcript.restore(kept);
    assert!(matches!(
        delivery(&transcript, "m2"),
        Some(Delivery::Unknown { sent: 1, .. })
    ));
    assert_eq!(delivery(&transcript, "m3"), None);
    assert_eq!(delivery(&transcript, "m4"), Some(Delivery::Waiting));
    assert_eq!(transcript.send_next(0).unwrap().message_id, "m2");
}

#[test]
fn messages_are_sent_one_at_a_time() {
    let mut transcript = Transcript::default();
    transcript.queue("m1".into(), "alice", "one").unwrap();
    transcript.queue("m2".into(), "alice", "two").unwrap();
    assert_eq!(transcript.send_next(0).unwrap().message_id, "m1");
    transcript.mark_unconfirmed("m1", "lost");
    assert_eq!(transcript.send_next(0).unwrap().message_id, "m1");
    assert_eq!(delivery(&transcript, "m2"), Some(Delivery::Waiting));
    transcript.mark_refused("m1", "the id was used for other content");
    assert_eq!(transcript.send_next(0).unwrap().message_id, "m2");
    assert_eq!(transcript.dismiss("m1").as_deref(), Some("one"));
    assert_eq!(transcript.dismiss("m2"), None);
}

#[test]
fn empty_messages_and_duplicate_ids_are_rejected() {
    let mut transcript = Transcript::from_history(vec![message(1, "a")]);
    assert_eq!(
        transcript.queue("x".into(), "alice", "  \n"),
        Err(QueueError::Empty)
    );
    assert_eq!(
        transcript.queue("a".into(), "alice", "again"),
        Err(QueueError::DuplicateId)
    );
    for number in 0..MAX_OUTBOX_MESSAGES {
        transcript.queue(format!("m{number}"), "alice", "hello").unwrap();
    }
    assert_eq!(
        transcript.queue("one more".into(), "alice", "hello"),
        Err(QueueError::OutboxFull)
    );
}

#[test]
fn the_oldest_messages_are_dropped_at_the_bound() {
    let mut transcript = Transcript::default();
    for offset in 1..=MESSAGES_KEPT as u64 + 3 {
        assert_eq!(
            transcript.receive(message(offset, &format!("m{offset}"))),
            Arrival::Next
        );
    }
    assert_eq!(offsets(&transcript).first(), Some(&4));
    assert_eq!(transcript.by_id.len(), MESSAGES_KEPT);
    assert_eq!(transcript.receive(message(1, "m1")), Arrival::Duplicate);
}

/// One event in a randomly generated conversation.
#[derive(Clone, Debug)]
enum RandomEvent {
    Arrive(u64),
    Connect,
    Write,
    Send,
    Lose,
    /// The cluster stores the message that was sent last. The page receives the answer only if `answered` is true.
    Store {
        answered: bool,
    },
}

fn step() -> impl Strategy<Value = RandomEvent> {
    prop_oneof![
        4 => (0_u64..12).prop_map(RandomEvent::Arrive),
        1 => Just(RandomEvent::Connect),
        2 => Just(RandomEvent::Write),
        3 => Just(RandomEvent::Send),
        1 => Just(RandomEvent::Lose),
        2 => any::<bool>().prop_map(|answered| RandomEvent::Store { answered }),
    ]
}

proptest! {
    /// The page receives messages in any order and more than once, and some answers to its publish requests are lost.
    #[test]
    fn every_message_is_shown_exactly_once(steps in prop::collection::vec(step(), 1..200)) {
        let mut topic: Vec<String> = Vec::new();
        let mut transcript = Transcript::default();
        let mut written = 0;
        let mut in_flight: Option<String> = None;
        for (now, step) in (0_u64..).zip(steps) {
            match step {
                RandomEvent::Arrive(back) => {
                    // `back` counts backwards from the newest message, which is 0.
                    if let Some(place) = topic.len().checked_sub(1 + usize::try_from(back).unwrap()) {
                        let offset = place as u64 + 1;
                        let expected = transcript.expected_offset();
                        let arrival = transcript.receive(message(offset, &topic[place]));
                        prop_assert_eq!(arrival, match offset.cmp(&expected) {
                            std::cmp::Ordering::Less => Arrival::Duplicate,
                            std::cmp::Ordering::Equal => Arrival::Next,
                            std::cmp::Ordering::Greater => Arrival::Gap { expected, found: offset },
                        });
                    }
                }
                RandomEvent::Connect => {
                    prop_assert_eq!(transcript.check_continuity(transcript.expected_offset()), SocketContinuity::Contiguous);
                }
                RandomEvent::Write => {
                    if transcript.queue(format!("own{written}"), "alice", "hello").is_ok() {
                        written += 1;
                    }
                }
                RandomEvent::Send => {
                    if in_flight.is_none() {
                        in_flight = transcript.send_next(now).map(|sent| sent.message_id);
                    }
                }
                RandomEvent::Lose => {
                    if let Some(id) = in_flight.take() {
                        transcript.mark_unconfirmed(&id, "lost");
                    }
                }
                RandomEvent::Store { answered } => {
                    if let Some(id) = in_flight.take() {
                        let known = topic.iter().position(|stored| *stored == id);
                        let word = if known.is_some() { "duplicate" } else { "published" };
                        let place = known.unwrap_or_else(|| { topic.push(id.clone()); topic.len() - 1 });
                        if answered {
                            transcript.handle_publish_answer(&id, &format!("OK {word} {id} {} {now}", place + 1), now);
                        } else {
                            transcript.mark_unconfirmed(&id, "no answer");
                        }
                    }
                }
            }
            // The page shows the first messages of the topic, in order, without gaps and duplicates.
            let stored: Vec<String> = transcript.lines().into_iter().filter_map(|line| match line {
                Line::Stored(stored, _) => Some(stored.view.message_id),
                _ => None,
            }).collect();
            prop_assert_eq!(&stored[..], &topic[..stored.len()]);
            // Every written message is shown exactly once, either as stored or as still in the outbox.
            for number in 0..written {
                let id = format!("own{number}");
                let drawn = transcript.lines().iter().filter(|line| match line {
                    Line::Stored(stored, _) => stored.view.message_id == id,
                    Line::Outgoing(outgoing) => outgoing.message_id == id,
                    Line::Deleted { .. } => false,
                }).count();
                prop_assert!(drawn == 1, "{} is shown {} times", id, drawn);
            }
            // Every acknowledged message is in the topic at the acknowledged offset.
            for line in transcript.lines() {
                if let Line::Outgoing(OutgoingMessage { message_id, delivery: Delivery::Acknowledged(receipt), .. }) = line {
                    let offset = receipt.offset.unwrap();
                    prop_assert_eq!(&topic[usize::try_from(offset).unwrap() - 1], &message_id);
                }
            }
        }
    }
}

#[test]
fn a_notice_removes_its_message_wherever_that_comes_from_and_has_no_line() {
    let notice = |offset, target| MessageView {
        deletes: Some(target),
        ..message(offset, &format!("deleted:{target}"))
    };
    let mut transcript = Transcript::from_history(vec![message(3, "c"), message(4, "d")]);
    transcript.queue("late".into(), "alice", "hello").unwrap();
    for (offset, target) in [(5, 4), (6, 2)] {
        assert_eq!(transcript.receive(notice(offset, target)), Arrival::Next);
    }
    transcript.prepend(3, vec![message(1, "a"), message(2, "late")]);
    transcript.handle_publish_answer("late", "OK duplicate late 2", 0);
    assert_eq!(offsets(&transcript), [1, 3]);
    assert_eq!(transcript.lines().last(), Some(&Line::Deleted { from: 4, to: 4 }));
    assert_eq!(
        (transcript.newest_message_offset(), transcript.expected_offset()),
        (3, 7)
    );
}

#[test]
fn a_refused_message_survives_a_reload_and_is_not_sent_again() {
    let (mut before, mut after) = (Transcript::default(), Transcript::default());
    before.queue("m1".into(), "alice", "a long letter").unwrap();
    before.mark_refused("m1", "blocked");
    after.restore(before.unconfirmed());
    assert_eq!(after.send_next(0), None);
    assert_eq!(after.dismiss("m1").as_deref(), Some("a long letter"));
}

#[test]
fn edits_and_reactions_are_shown_with_their_message_and_leave_with_it() {
    let event = |offset: u64, event: &str, sender: &str, text: &str| MessageView {
        event: Some(event.to_owned()),
        target: Some(1),
        deletes: (event == "deleted").then_some(1),
        sender: Some(sender.to_owned()),
        text: text.to_owned(),
        ..message(offset, &offset.to_string())
    };
    let mut transcript = Transcript::from_history(vec![
        message(1, "a"),
        event(2, "edited", "ada", "ada: first"),
        event(3, "reacted", "ada", r#"{"key":"+","on":true}"#),
        event(4, "reacted", "bob", r#"{"key":"+","on":true}"#),
        event(5, "edited", "ada", "ada: second"),
        event(6, "reacted", "ada", r#"{"key":"+","on":false}"#),
    ]);
    let [Line::Stored(shown, note)] = &transcript.lines()[..] else {
        panic!("{:?}", transcript.lines());
    };
    assert_eq!((&*shown.view.text, &**note), ("ada: second", "edited · +\u{a0}1"));
    transcript.receive(event(7, "deleted", "ada", ""));
    assert_eq!(
        transcript.stored().map(|view| view.offset).collect::<Vec<_>>(),
        [7]
    );
}
