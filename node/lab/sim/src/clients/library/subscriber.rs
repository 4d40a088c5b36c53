//! Simulated programs that subscribe with the client library: one to a topic, one to a pattern, and one to a pattern
//! whose records are sorted by their time of origin. Their connections break, and the programs pause between records.

use wiber_client::{Subscribe, SubscribeStart, Subscription, SubscriptionEvent};
use wiber_protocol::pattern::Pattern;

use super::Program;
use crate::{count::Count, host::LAG_RECORDS, say, world::oracle::ReceivedRecord};

impl Program {
    async fn next(&self, subscription: &mut Subscription) -> SubscriptionEvent {
        if self.dice.permille(20) {
            tokio::time::sleep(self.dice.duration_between(10, 1_500)).await;
        }
        let event = subscription.next().await;
        match &event {
            SubscriptionEvent::Record(record) => {
                self.world().count(Count::Subscription);
                self.ensure_oracle_knows(&record.topic, record.offset);
            }
            SubscriptionEvent::Lagging { records } if *records <= LAG_RECORDS => {
                self.fail(&format!("a lag of only {records} records was reported"));
            }
            event => say!(self.world(), self.name, "{event:?}"),
        }
        event
    }

    fn subscribe(&self, subscribe: &Subscribe) -> Subscription {
        self.client
            .subscribe_to(subscribe)
            .unwrap_or_else(|error| panic!("{subscribe:?}: {error}"))
    }

    /// Decides at random whether the program ends its subscription now. The program then subscribes again and continues
    /// at the same position.
    fn should_resubscribe(&self) -> bool {
        self.dice.permille(5)
    }

    pub(super) async fn follow_topic(self, topic: &str) {
        let mut next = 1;
        loop {
            let mut subscription = self.subscribe(&Subscribe::new(topic).start(SubscribeStart::From(next)));
            while !self.should_resubscribe() {
                match self.next(&mut subscription).await {
                    SubscriptionEvent::Record(record) => {
                        if record.offset != next || record.topic != topic {
                            self.fail(&format!(
                                "received {record:?} instead of offset {next} of {topic}"
                            ));
                        }
                        next += 1;
                        self.oracle().check_received_record(
                            self.world(),
                            ReceivedRecord::from_record_line(*record),
                            &self.name,
                        );
                    }
                    SubscriptionEvent::Connected { next_offset, .. } if next_offset == next => {}
                    SubscriptionEvent::Skipped { from: Some(from), to } if from == next && to > next => {
                        next = to;
                        self.oracle()
                            .record_reported_deletion(self.world(), topic, to, &self.name);
                    }
                    SubscriptionEvent::Disconnected { .. } | SubscriptionEvent::Lagging { .. } => {}
                    event => self.fail(&format!("unexpected {event:?} before offset {next} of {topic}")),
                }
            }
        }
    }

    pub(super) async fn follow_pattern(self, pattern: &str) {
        let matcher = Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        let (mut after, mut skipped) = (0, 0);
        loop {
            let mut subscription =
                self.subscribe(&Subscribe::new(pattern).start(SubscribeStart::After(after)));
            while !self.should_resubscribe() {
                match self.next(&mut subscription).await {
                    SubscriptionEvent::Record(record) => {
                        let logical_time = record.logical_time;
                        if logical_time <= after || !matcher.matches(&record.topic) {
                            self.fail(&format!(
                                "received a wrong record after {after} of {pattern}: {record:?}"
                            ));
                        }
                        self.oracle().check_no_record_missed(
                            &self.name,
                            &matcher,
                            (after, logical_time),
                            skipped,
                        );
                        after = logical_time;
                        self.oracle().check_received_record(
                            self.world(),
                            ReceivedRecord::from_record_line(*record),
                            &self.name,
                        );
                    }
                    SubscriptionEvent::ConnectedAfter { logical_time, .. }
                        if (after..=after.max(skipped)).contains(&logical_time) => {}
                    SubscriptionEvent::Skipped { from: Some(from), to }
                        if (after..=after.max(skipped)).contains(&from) && to > from =>
                    {
                        // Allow the next subscription to skip records up to the newest Lamport time, because retention
                        // can delete more records before the program resubscribes with `--kept`.
                        skipped = skipped.max(to).max(self.oracle().newest_lamport());
                    }
                    SubscriptionEvent::Disconnected { .. } | SubscriptionEvent::Lagging { .. } => {}
                    event => self.fail(&format!("unexpected {event:?} after {after} of {pattern}")),
                }
            }
        }
    }

    pub(super) async fn follow_by_origin(self, pattern: &str) {
        let mut sorted = self.clients.order_checker(pattern);
        loop {
            let hold = self.dice.duration_between(1, 300);
            let start = SubscribeStart::After(sorted.after);
            let mut subscription = self.subscribe(&Subscribe::new(pattern).start(start).order(hold));
            while !self.should_resubscribe() {
                match self.next(&mut subscription).await {
                    SubscriptionEvent::Record(record) => {
                        self.world().count(Count::LibraryOrdered);
                        if sorted.check_record(&self.name, *record).is_none() {
                            return;
                        }
                    }
                    // Retention deleted records up to the Lamport time `to`. The program continues with the first
                    // record after them.
                    SubscriptionEvent::Skipped { to, .. } => {
                        sorted.after = to;
                        break;
                    }
                    _ => {}
                }
            }
            sorted.begin_again();
        }
    }
}
