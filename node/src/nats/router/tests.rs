//! Tests who receives a message, and what limits the outboxes.

use wiber_broker::{Broker, Session, rights::Rights, streams::AllowedMessage};

use super::*;
use crate::nats::op::Message;

const OPTIONS: Options = Options {
    protocol: 1,
    verbose: false,
    pedantic: false,
    echo: true,
    headers: true,
    no_responders: true,
};

fn subscribe(router: &mut Router, id: ConnectionId, subject: &str, queue: &str, sid: &str) {
    assert!(
        router
            .add_subscription(id, Pattern::new(subject).unwrap(), queue, sid)
            .is_ok()
    );
}

fn message<'a>(subject: &'a str, body: &'a [u8]) -> AllowedMessage<'a> {
    thread_local!(static SESSION: Session = Broker::blank(None).session(Rights::All));
    let message = Message {
        subject,
        reply: "",
        header_bytes: 0,
        body,
    };
    SESSION.with(|session| session.allow_message(message).unwrap())
}

fn drain_as_text(outbox: &Outbox) -> String {
    let bytes: Vec<u8> = std::iter::from_fn(|| outbox.take()).flatten().collect();
    String::from_utf8(bytes).unwrap().replace("\r\n", "|")
}

#[test]
fn other_nodes_hear_of_the_first_subscriber_and_of_the_last() {
    let mut router = Router::new(Arc::default());
    let [(a, _), (b, _)] = [(); 2].map(|()| router.add_client());
    subscribe(&mut router, a, "x.*", "", "1");
    let node = router.open_link_to(RaftId(2));
    subscribe(&mut router, b, "x.*", "", "1");
    subscribe(&mut router, b, "x.*", "q", "2");
    router.remove(a);
    assert_eq!(drain_as_text(&node), "SUB x.*  3|SUB x.* q 4|WEIGHT 4 1|");
    router.remove(b);
    assert_eq!(drain_as_text(&node), "UNSUB 3|UNSUB 4|");
    assert_eq!(
        (router.subscribed, router.subscribers.iter().count()),
        ((0, 0), 0)
    );
}

#[test]
fn a_node_gets_a_message_once_with_the_queue_groups_that_it_must_serve() {
    let mut router = Router::new(Arc::default());
    let (client, outbox) = router.add_client();
    subscribe(&mut router, client, "x.*", "here", "1");
    subscribe(&mut router, client, "x.y", "here", "1b");
    let from_node = router.add_node(RaftId(2));
    let to_node = router.open_link_to(RaftId(2));
    for (sid, (subject, queue)) in [("x.*", ""), ("x.>", ""), ("x.y", "here"), ("x.y", "there")]
        .iter()
        .enumerate()
    {
        subscribe(&mut router, from_node, subject, queue, &sid.to_string());
    }
    drain_as_text(&to_node);
    router.publish(client, OPTIONS, &message("x.y", b"hi"));
    let here = "QUEUE here|".repeat(1 - drain_as_text(&outbox).matches("MSG").count());
    assert_eq!(drain_as_text(&to_node), here + "QUEUE there|PUB x.y 2|hi|");
    router.receive(None, &message("x.z", b"a"), &[]);
    router.receive(None, &message("x.z", b"b"), &["here".to_owned()]);
    assert_eq!(
        (drain_as_text(&outbox).as_str(), drain_as_text(&to_node).as_str()),
        ("MSG x.z 1 1|b|", "")
    );
}

#[test]
fn a_subscription_counts_its_limit_from_its_start() {
    let mut router = Router::new(Arc::default());
    let (client, outbox) = router.add_client();
    subscribe(&mut router, client, "x", "", "1");
    router.publish(client, OPTIONS, &message("x", b"a"));
    router.unsubscribe(client, "1", 2);
    router.publish(
        client,
        Options {
            echo: false,
            ..OPTIONS
        },
        &message("x", b"own"),
    );
    for body in [b"b", b"c"] {
        router.publish(client, OPTIONS, &message("x", body));
    }
    assert_eq!(drain_as_text(&outbox), "MSG x 1 1|a|MSG x 1 1|b|");
}

#[test]
fn subscriptions_beyond_the_limit_are_refused() {
    let mut router = Router::new(Arc::default());
    let (client, _) = router.add_client();
    let pattern = Pattern::new(&"a".repeat(4_000)).unwrap();
    let accepted = (0..5_000).filter(|sid| {
        router
            .add_subscription(client, pattern.clone(), "", &sid.to_string())
            .is_ok()
    });
    assert!((4_100..4_200).contains(&accepted.count()));
}

#[test]
fn a_stalled_client_is_disconnected_and_messages_for_a_stalled_node_are_dropped() {
    let mut router = Router::new(Arc::default());
    let [(slow, slow_outbox), (fast, fast_outbox)] = [(); 2].map(|()| router.add_client());
    let from_node = router.add_node(RaftId(2));
    let to_node = router.open_link_to(RaftId(2));
    for id in [slow, fast, from_node] {
        subscribe(&mut router, id, "x", "", "1");
    }
    let body = vec![b'x'; 1 << 20];
    for _ in 0..70 {
        router.publish(fast, OPTIONS, &message("x", &body));
        let received = std::iter::from_fn(|| fast_outbox.take()).map(|chunk| chunk.len());
        assert_eq!(
            received.sum::<usize>(),
            "MSG x 1 1048576\r\n\r\n".len() + body.len()
        );
    }
    assert!(slow_outbox.is_closed() && !fast_outbox.is_closed() && !to_node.is_closed());
    let counters = &router.counters;
    assert_eq!(
        (
            counters.nats_slow_consumers.load(Relaxed),
            counters.nats_dropped.load(Relaxed)
        ),
        (1, 70 - 32)
    );
    to_node.close();
    assert_eq!(router.memory.0.bytes(), 0);
}

#[test]
fn many_stalled_clients_together_stay_within_the_memory_limit() {
    let mut router = Router::new(Arc::default());
    let clients = ["a", "b", "c", "d", "e", "f"].map(|subject| (subject, router.add_client()));
    for (subject, (id, _)) in &clients {
        subscribe(&mut router, *id, subject, "", "1");
    }
    let body = vec![b'x'; 1 << 20];
    for (subject, (id, _)) in clients.iter().cycle().take(6 * 45) {
        router.publish(*id, OPTIONS, &message(subject, &body));
        assert!(router.memory.0.bytes() <= wiber_broker::budget::output::MAX_BYTES);
    }
    assert_eq!(router.counters.nats_slow_consumers.load(Relaxed), 1);
}

#[test]
fn a_message_to_many_subscribers_ends_the_turn() {
    let mut router = Router::new(Arc::default());
    let (client, _outbox) = router.add_client();
    router.publish(client, OPTIONS, &message("x", b""));
    assert!(!router.should_yield());
    for sid in 0..10_000 {
        subscribe(&mut router, client, "x", "", &sid.to_string());
    }
    router.publish(client, OPTIONS, &message("x", b""));
    assert_eq!([router.should_yield(), router.should_yield()], [true, false]);
}

#[test]
fn a_closed_outbox_knows_how_many_messages_it_has_not_sent() {
    let outbox = Router::new(Arc::default()).open_link_to(RaftId(2));
    let push = |count| (0..count).for_each(|_| outbox.push_message(&message("x", &[0; 1_000]), None, None));
    push(50);
    drain_as_text(&outbox);
    push(100);
    assert_eq!([outbox.close(), outbox.close()], [100, 100]);
}

#[test]
fn a_new_connection_of_a_node_replaces_its_earlier_one() {
    let mut router = Router::new(Arc::default());
    let [earlier, other] = [2, 3].map(|node| router.add_node(RaftId(node)));
    subscribe(&mut router, earlier, "x", "", "1");
    let later = router.add_node(RaftId(2));
    assert_eq!(
        [earlier, other, later].map(|id| router.has_connection(id)),
        [false, true, true]
    );
    assert_eq!(router.subscribers.iter().count(), 0);
}

#[test]
fn an_observer_gets_copies_but_is_no_receiver() {
    let mut router = Router::new(Arc::default());
    let (observer, outbox) = router.add_client();
    let from_node = router.add_node(RaftId(2));
    let to_node = router.open_link_to(RaftId(2));
    for id in [observer, from_node] {
        subscribe(&mut router, id, ">", &format!("{OBSERVER_GROUP_PREFIX}{id}"), "1");
    }
    assert!(!router.publish(observer, OPTIONS, &message("x", b"hi")));
    assert!(drain_as_text(&outbox).ends_with("hi|") && drain_as_text(&to_node).ends_with("hi|"));
    assert_eq!(router.backlog_of("x"), None);
    subscribe(&mut router, from_node, "x", "workers", "2");
    assert!(router.publish(observer, OPTIONS, &message("x", b"hi")));
}
