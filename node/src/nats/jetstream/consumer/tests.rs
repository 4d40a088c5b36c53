//! Tests how waiting pulls share messages, and how they end.

use std::time::Duration;

use tokio::time::Instant;
use wiber_broker::{
    Broker,
    consumers::{DeliveryGrant, ReceiverDemand},
    jetstream::{
        acks::{self, AckSubject},
        config,
    },
    rights::Rights,
};
use wiber_protocol::{pattern::Pattern, stream_op::Ack};

use super::{outgoing::ack_subject, pull::Pull, pulls::Pulls, *};
use crate::nats::{
    op::Message,
    outbox::Outbox,
    router::{Options, Router},
};

/// A client that has subscribed to `a` with the id 1 and to `b` with the id 2.
struct PullFixture {
    router: Router,
    outbox: Arc<Outbox>,
    pulls: Pulls,
    start: Instant,
}

impl PullFixture {
    fn new() -> Self {
        let mut router = Router::new(Arc::default());
        let (id, outbox) = router.add_client();
        router.set_options(
            id,
            Options {
                headers: true,
                ..Options::default()
            },
        );
        let session = Broker::blank(None).session(Rights::All);
        for (subject, sid) in [("a", "1"), ("b", "2")] {
            let allowed = session
                .allow_subscription(Pattern::new(subject).unwrap())
                .unwrap();
            assert!(router.subscribe(id, allowed, "", sid).is_ok());
        }
        let (pulls, start) = (Pulls::default(), Instant::now());
        Self {
            router,
            outbox,
            pulls,
            start,
        }
    }

    fn pull(&mut self, reply: &str, json: &str) {
        self.pulls.add(Pull::new(
            &PullRequest::parse(json.as_bytes()).unwrap(),
            reply,
            self.start,
            None,
        ));
    }

    /// Sends a message whose size is `bytes`.
    fn send(&mut self, bytes: usize) -> bool {
        let message = Message {
            subject: "s",
            reply: "",
            header_bytes: 0,
            body: &vec![b'\r'; bytes - 1],
        };
        self.pulls.send(&mut self.router, &message, self.start)
    }

    /// Returns what the client has received: the control line of each message, and each status.
    fn received(&self) -> Vec<String> {
        let bytes: Vec<u8> = std::iter::from_fn(|| self.outbox.take()).flatten().collect();
        let text = String::from_utf8(bytes).unwrap();
        let lines = text
            .lines()
            .filter(|line| line.starts_with("MSG") || line.starts_with("NATS"));
        lines
            .map(|line| line.trim_start_matches("NATS/1.0 ").to_owned())
            .collect()
    }

    fn demand(&mut self) -> u64 {
        match self.pulls.demand(&self.router) {
            ReceiverDemand::Messages(wants) => wants.messages.min(100),
            ReceiverDemand::None => 0,
            ReceiverDemand::Congested | ReceiverDemand::Unbound(_) => panic!("the client is there and reads"),
        }
    }
}

#[test]
fn pulls_take_turns_and_one_without_a_listener_gets_nothing() {
    let mut case = PullFixture::new();
    for (reply, batch) in [("gone", "9"), ("a", "3"), ("b", "1")] {
        case.pull(reply, batch);
    }
    assert_eq!(case.demand(), 4);
    assert_eq!([(); 5].map(|()| case.send(1)), [true, true, true, true, false]);
    assert_eq!(
        case.received(),
        ["MSG s 1 0", "MSG s 2 0", "MSG s 1 0", "MSG s 1 0"]
    );
}

#[test]
fn a_pull_that_began_after_the_request_gets_none_of_its_messages() {
    let mut case = PullFixture::new();
    case.pull("a", "1");
    let added = case.pulls.added;
    case.pull("b", "1");
    let message = Message {
        subject: "s",
        reply: "",
        header_bytes: 0,
        body: b"",
    };
    case.pulls.with_oldest_requests(added, |pulls| {
        assert_eq!(
            [(); 2].map(|()| pulls.send(&mut case.router, &message, case.start)),
            [true, false]
        );
    });
    assert_eq!(case.received(), ["MSG s 1 0"]);
    assert_eq!(case.demand(), 1);
}

#[test]
fn only_the_messages_that_fit_are_requested() {
    let mut case = PullFixture::new();
    case.pull("a", r#"{"batch":9,"max_bytes":25}"#);
    assert_eq!(case.pulls.count_accepted_messages(&mut case.router, 9, |_| 10), 2);
    assert!(case.send(10) && case.send(10));
    assert_eq!(case.pulls.count_accepted_messages(&mut case.router, 7, |_| 10), 0);
    assert_eq!(case.received()[2..], ["409 Message Size Exceeds MaxBytes"]);
}

#[test]
fn a_pull_that_does_not_wait_outlives_a_search_that_began_before_it() {
    let mut case = PullFixture::new();
    let before = case.pulls.added;
    case.pull("a", r#"{"no_wait":true}"#);
    case.pulls
        .end_no_wait_requests(&mut case.router, before, "404 No Messages");
    assert_eq!(case.pulls.len(), 1);
    case.pulls
        .end_no_wait_requests(&mut case.router, before + 1, "404 No Messages");
    assert_eq!(case.received(), ["404 No Messages"]);
}

#[test]
fn a_pull_ends_before_its_client_gives_up_and_gets_no_heartbeat_without_a_leader() {
    let mut case = PullFixture::new();
    case.pull("a", r#"{"expires":1000000000,"idle_heartbeat":400000000}"#);
    let mut tick = |ms, delivered| {
        let next = case.pulls.tick(
            &mut case.router,
            case.start + Duration::from_millis(ms),
            delivered,
        );
        next.map(|next| (next - case.start).as_millis())
    };
    assert_eq!(
        [tick(400, Some((0, 0))), tick(800, None), tick(995, None)],
        [Some(800), Some(995), None]
    );
    assert_eq!(case.received(), ["100 Idle Heartbeat", "408 Request Timeout"]);
}

#[test]
fn flow_control_pauses_until_the_client_confirms() {
    let mut case = PullFixture::new();
    let config = config::parse(br#"{"deliver_subject":"a","flow_control":true}"#).unwrap();
    case.pulls.add(Pull::for_push_consumer(
        &config,
        true,
        "flow.".to_owned(),
        case.start,
    ));
    assert!(case.send(1 << 20) && case.send(1 << 20));
    assert_eq!(case.received()[1], "100 FlowControl Request");
    case.pulls.confirm_flow_control(&mut case.router, 2);
    assert_eq!(case.demand(), 0);
    case.pulls.confirm_flow_control(&mut case.router, 1);
    assert_eq!(case.demand(), 100);
}

#[test]
fn an_acknowledgement_names_the_delivered_message() {
    let grant = DeliveryGrant {
        offset: 7,
        attempt: 2,
        sequence: 9,
    };
    let subject = ack_subject(("S", "c"), 0, grant, 1, 0);
    let parsed = AckSubject::parse(subject.strip_prefix("$JS.ACK.").unwrap()).unwrap();
    assert_eq!(
        (parsed.stream, parsed.consumer, parsed.receipt.offset),
        ("S", "c", 7)
    );
    let bodies: [&[u8]; 3] = [br#"-NAK {"delay":1500000}"#, b"+TERM no stock", b"thanks"];
    assert_eq!(
        bodies.map(acks::parse),
        [Some(Ack::Retry(2)), Some(Ack::Terminate), None]
    );
    for delay in ["1.5e9", "1500000000.0", r#""1.5s""#] {
        let nak = format!(r#"-NAK {{"delay":{delay}}}"#);
        assert_eq!(acks::parse(nak.as_bytes()), Some(Ack::Retry(1_500)), "{nak}");
    }
}
