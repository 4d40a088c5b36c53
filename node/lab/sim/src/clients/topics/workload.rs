//! Makes random requests, in the form of the records that must then appear in the log.
//!
//! The nodes apply `max_bytes` and `max_age` exactly only if these limits are small and were set before the records
//! arrived. A topic that uses these limits therefore has them from its creation on.

use wiber_protocol::{
    record::{Delay, Extras, Record},
    topic_op::{Discard, Setting, TopicOp},
};

use super::{AGING, BARE, BOUNDED, CHAT, KEYS, NEVER_MS, REUSED, TABLE};
use crate::{clients::TOPICS, clock::true_time_us, dice::Dice, world::World};

pub(super) struct Workload {
    world: World,
    name: String,
    dice: Dice,
    made: u64,
    /// The topics and ids of delayed records, some of which are cancelled.
    delayed: Vec<(&'static str, String)>,
}

impl Workload {
    pub(super) fn new(world: &World, name: &str) -> Self {
        Self {
            world: world.clone(),
            name: name.to_owned(),
            dice: Dice::new(world.seed(), name, 0),
            made: 0,
            delayed: Vec::new(),
        }
    }

    /// Returns the requests that must be done before all others.
    pub(super) fn first_requests(&mut self) -> Vec<Vec<Record>> {
        let mut requests = vec![
            self.change(TABLE, create(Setting::KeepPerKey(Some(1)), false)),
            self.change(BOUNDED, create(Setting::MaxBytes(Some(4_000)), false)),
            self.change(AGING, create(Setting::MaxAgeMs(Some(1_500)), false)),
        ];
        if self.dice.permille(300) {
            // Give one topic of the other clients its own settings. From then on, the cluster's retention must not
            // delete that topic's records, including those of format 1.
            let settings = vec![Setting::Description("kept for ever".to_owned())];
            requests.push(self.change(TOPICS[2], TopicOp::Set(settings)));
        }
        requests
    }

    pub(super) fn request(&mut self) -> Vec<Record> {
        match self.dice.between(0, 100) {
            0..50 => vec![self.message(false)],
            50..65 => (0..self.dice.between(2, 6))
                .rev()
                .map(|left| self.part(left > 0))
                .collect(),
            65..75 => vec![self.delayed_message()],
            75..79 if !self.delayed.is_empty() => {
                let age = self.dice.index(self.delayed.len().min(3));
                let (topic, id) = self.delayed[self.delayed.len() - 1 - age].clone();
                self.change(topic, TopicOp::Cancel { id })
            }
            _ => {
                let (topic, op) = self.topic_op();
                self.change(topic, op)
            }
        }
    }

    fn topic_op(&self) -> (&'static str, TopicOp) {
        let dice = &self.dice;
        let set = |setting| TopicOp::Set(vec![setting]);
        let max_records = Setting::MaxRecords(dice.pick(&[None, Some(3), Some(10)]));
        match dice.between(0, 18) {
            0..3 => (REUSED, TopicOp::Delete),
            3..7 => (REUSED, create(max_records, dice.permille(600))),
            7 => (REUSED, set(Setting::DenyDelete(dice.permille(200)))),
            8 | 9 => (
                dice.pick(&[TABLE, REUSED, AGING]),
                set(Setting::KeepPerKey(dice.pick(&[None, Some(1), Some(1), Some(3)]))),
            ),
            10 => (BOUNDED, set(max_records)),
            11 => (BOUNDED, set(Setting::MaxBytes(Some(dice.between(1_000, 6_000))))),
            12 | 13 => (
                BOUNDED,
                set(Setting::Discard(dice.pick(&[
                    Discard::Old,
                    Discard::Old,
                    Discard::New,
                ]))),
            ),
            14 => (AGING, set(Setting::MaxAgeMs(Some(dice.between(100, 2_000))))),
            _ => {
                let topic = dice.pick(&[TABLE, BOUNDED, REUSED, BARE]);
                let end = self.world.oracle().high_watermark(topic);
                let before = dice.permille(700).then(|| dice.between(end / 2 + 1, end + 3));
                (
                    topic,
                    TopicOp::Purge {
                        before,
                        key: self.key(600),
                    },
                )
            }
        }
    }

    fn key(&self, permille: u64) -> Option<String> {
        self.dice
            .permille(permille)
            .then(|| self.dice.pick(&KEYS).to_owned())
    }

    fn topic_and_extras(&self) -> (&'static str, Extras) {
        let dice = &self.dice;
        let busy = [
            TABLE, TABLE, TABLE, TABLE, BOUNDED, BOUNDED, AGING, AGING, REUSED, BARE,
        ];
        let topic = if dice.permille(30) { CHAT } else { dice.pick(&busy) };
        let key = self.key(if topic == TABLE { 970 } else { 400 });
        let extras = Extras {
            ends_key: key.is_some() && dice.permille(150),
            key,
            ttl_ms: dice
                .permille(if topic == BARE { 600 } else { 200 })
                .then(|| dice.between(1, 2_000)),
            ..Extras::default()
        };
        (topic, extras)
    }

    fn message(&mut self, with_next: bool) -> Record {
        let (topic, extras) = self.topic_and_extras();
        let (dice, oracle) = (&self.dice, self.world.oracle());
        let error = u64::from(dice.permille(200));
        let expect = dice.permille(50).then(|| oracle.high_watermark(topic) + error);
        let expect_key = extras
            .key
            .as_ref()
            .filter(|_| dice.permille(250))
            .map(|key| oracle.value(topic, key) + error);
        Record {
            expect,
            ..self.record(
                topic,
                Extras {
                    expect_key,
                    with_next,
                    ..extras
                },
            )
        }
    }

    /// Returns a message of an atomic batch.
    fn part(&mut self, with_next: bool) -> Record {
        if self.world.oracle().log_format() < 4 || !self.dice.permille(150) {
            return self.message(with_next);
        }
        let mut record = self.delayed_message();
        record.extras.get_or_insert_default().with_next = with_next;
        record
    }

    fn delayed_message(&mut self) -> Record {
        let (topic, extras) = self.topic_and_extras();
        let ms = self.dice.between(1, 2_500);
        let delay = Some(match self.dice.between(0, 10) {
            0 => Delay::ForMs(NEVER_MS),
            1..4 => Delay::UntilUs(true_time_us(&self.world).saturating_add_unsigned(ms * 1_000) - 300_000),
            _ => Delay::ForMs(ms),
        });
        let record = self.record(topic, Extras { delay, ..extras });
        self.delayed.push((topic, record.id.clone()));
        record
    }

    fn change(&mut self, topic: &str, op: TopicOp) -> Vec<Record> {
        vec![self.record(
            topic,
            Extras {
                topic_op: Some(op.into()),
                ..Extras::default()
            },
        )]
    }

    fn record(&mut self, topic: &str, extras: Extras) -> Record {
        self.made += 1;
        let id = self.world.oracle().make_id(&self.name, self.made);
        let body = match extras.topic_op {
            Some(_) => String::new(),
            None => format!(
                "{id} {}",
                "m".repeat(self.dice.index(self.dice.pick(&[50, 1_000, 2_000])))
            ),
        };
        Record {
            topic: topic.into(),
            id,
            body: body.into(),
            extras: extras.boxed(),
            ..Record::default()
        }
    }
}

fn create(setting: Setting, from_one: bool) -> TopicOp {
    TopicOp::Create {
        settings: [setting].into_iter().collect(),
        from_one,
    }
}
