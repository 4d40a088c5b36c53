//! Tests a feed with random sequences of operations, and compares what readers get with the list of all records.

use std::{sync::atomic::AtomicBool, task::Wake};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use wiber_client::RecordDetails;

use super::*;

const KEYS: [Option<&str>; 3] = [None, Some("a"), Some("b")];

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The offset and the key of each record.
type Log = Vec<(u64, Option<&'static str>)>;

struct Client {
    seat: FeedCursor,
    from: u64,
    key: Option<&'static str>,
    woken: Arc<WakeFlag>,
    got: Vec<u64>,
    reads: usize,
}

impl Client {
    fn new(feed: &Arc<Feed>, from: u64, floor: u64, key: Option<&'static str>) -> Self {
        let seat = FeedCursor::new(feed.clone(), from, floor, key.map(Into::into));
        Self {
            seat,
            from,
            key,
            woken: WakeFlag(true.into()).into(),
            got: Vec::new(),
            reads: 0,
        }
    }

    fn expected_offsets(&self, log: &Log, offsets: impl RangeBounds<u64>) -> Vec<u64> {
        let wanted = log
            .iter()
            .filter(|(offset, key)| offsets.contains(offset) && (self.key.is_none() || self.key == *key));
        wanted.map(|(offset, _)| *offset).collect()
    }

    fn step(&mut self, log: &Log) {
        match self.seat.poll_next_step(&self.woken.clone().into()) {
            Poll::Pending => self.woken.0.store(false, Relaxed),
            Poll::Ready(NextStep::Record(record, _)) => {
                assert!(record.offset >= self.seat.floor);
                self.got.push(record.offset);
                self.seat.position += 1;
            }
            Poll::Ready(NextStep::Behind(until)) => {
                self.got
                    .extend(self.expected_offsets(log, self.seat.position..until));
                (self.seat.position, self.reads) = (until, self.reads + 1);
            }
            Poll::Ready(_) => {}
        }
    }

    fn finish(&mut self, log: &Log) {
        while self.woken.0.load(Relaxed) {
            self.step(log);
        }
    }
}

fn feed() -> Arc<Feed> {
    Feed::new(TopicIncarnation::in_cluster("c".into()), 1, Some("n1".into()))
}

fn push(feed: &Feed, offset: u64, key: Option<&str>) {
    let mut details = Box::<RecordDetails>::default();
    (details.offset, details.key) = (offset, key.map(Into::into));
    feed.push(offset, Record::new(details, None));
}

#[test]
fn every_reader_gets_its_records_once_and_in_order() {
    for seed in 0..300 {
        let (mut random, feed) = (StdRng::seed_from_u64(seed), feed());
        let (mut log, mut clients, mut next) = (Log::new(), Vec::<Client>::new(), 1);
        for _ in 0..300 {
            let (key, some) = (KEYS[random.random_range(0..3)], random.random_range(0..3));
            match random.random_range(0..20) {
                0 => clients.push(Client::new(
                    &feed,
                    random.random_range(1..next + 3),
                    next + some,
                    key,
                )),
                1 => feed.disconnect("lost".into()),
                2 | 3 => feed.connect("n2".into(), next, 0),
                12 => feed.set_stale(some == 0),
                4..8 => feed.drop_oldest(),
                8..12 => {
                    log.push((next + some, key));
                    push(&feed, next + some, key);
                    next += some + 1;
                }
                _ => clients
                    .iter_mut()
                    .filter(|_| random.random())
                    .for_each(|client| client.step(&log)),
            }
        }
        if feed.0.lock().node.is_none() {
            feed.connect("n3".into(), next, 0);
        }
        for mut client in clients {
            client.finish(&log);
            assert_eq!(
                client.got,
                client.expected_offsets(&log, client.from..),
                "seed {seed}"
            );
        }
        assert!(feed.0.lock().sleepers.is_empty());
    }
}

#[test]
fn the_records_of_other_keys_cost_a_reader_nothing() {
    let (feed, log) = (feed(), Log::new());
    let mut client = Client::new(&feed, 1, 1, Some("a"));
    client.finish(&log);
    push(&feed, 1, Some("b"));
    feed.drop_oldest();
    assert!(!client.woken.0.load(Relaxed));
    push(&feed, 2, Some("a"));
    client.finish(&log);
    assert_eq!((client.got, client.reads), (vec![2], 0));
}

#[test]
fn a_stale_feed_says_so_once_after_its_records_and_connects_only_when_it_is_current() {
    let feed = feed();
    let mut seat = FeedCursor::new(feed.clone(), 1, 1, None);
    let mut steps = || {
        let words = std::iter::from_fn(|| match seat.poll_next_step(Waker::noop()) {
            Poll::Pending => None,
            Poll::Ready(NextStep::Record(..)) => {
                seat.position += 1;
                Some("record")
            }
            Poll::Ready(NextStep::Connected(_)) => Some("connected"),
            Poll::Ready(NextStep::Stale) => Some("stale"),
            Poll::Ready(_) => Some("other"),
        });
        words.collect::<Vec<_>>().join(" ")
    };
    push(&feed, 1, None);
    feed.set_stale(true);
    assert_eq!(steps(), "connected record stale");
    feed.connect("n2".into(), 2, 0);
    push(&feed, 2, None);
    assert_eq!(steps(), "record");
    feed.set_stale(false);
    assert_eq!(steps(), "connected");
}

#[test]
fn a_notice_removes_its_message_from_the_feed_and_from_pages_that_were_loaded_before() {
    let feed = feed();
    let delete = |offset: u64, target: u64| {
        let mut details = Box::<RecordDetails>::default();
        details.offset = offset;
        (details.headers).insert(HEADER_DELETED.to_owned(), target.to_string());
        feed.push(offset, Record::new(details, None));
        feed.0.lock().first
    };
    (1..=2_000).for_each(|offset| push(&feed, offset, None));
    let seat = FeedCursor::new(feed.clone(), 1, 1, None);
    let before = seat.required_end();
    assert!(
        (6..1_500).contains(&delete(2_001, 5)),
        "a long search drops the older records"
    );
    assert_eq!([delete(2_002, 1_500), delete(2_003, 6)], [1_501; 2]);
    assert_eq!(
        [5, 7].map(|offset| seat.may_be_deleted(offset, before)),
        [true, false]
    );
    assert!(!seat.may_be_deleted(5, seat.required_end()));
    for offset in 2_004..2_400 {
        delete(offset, offset - 1_000);
    }
    assert!(
        seat.may_be_deleted(7, before),
        "the feed has forgotten some notices"
    );
}

#[test]
fn a_notice_removes_the_edits_of_its_message_from_the_feed() {
    let feed = feed();
    let push_event = |offset: u64, kind: message::EventKind| {
        let mut details = Box::<RecordDetails>::default();
        details.offset = offset;
        details.id = format!("{}2", kind.id_prefix());
        details
            .headers
            .extend(message::Event { kind, target: 2 }.headers());
        feed.push(offset, Record::new(details, None));
    };
    (1..=3).for_each(|offset| push(&feed, offset, None));
    push_event(4, message::EventKind::Edited);
    push(&feed, 5, None);
    push_event(6, message::EventKind::Deleted);
    assert_eq!(feed.0.lock().first, 5);
}

#[test]
fn the_notice_of_an_erasure_removes_all_records_from_the_feed_and_from_earlier_pages() {
    let feed = feed();
    (1..=10).for_each(|offset| push(&feed, offset, None));
    let seat = FeedCursor::new(feed.clone(), 1, 1, None);
    let before = seat.required_end();
    let mut notice = Box::<RecordDetails>::default();
    notice.offset = 11;
    for (name, value) in [
        (HEADER_DELETED, "5"),
        (wiber_protocol::chat::op::HEADER_ERASED, "3"),
    ] {
        notice.headers.insert(name.to_owned(), value.to_owned());
    }
    feed.push(11, Record::new(notice, None));
    assert_eq!(feed.0.lock().first, 11);
    assert!(seat.may_be_deleted(2, before));
    assert!(!seat.may_be_deleted(2, seat.required_end()));
}
