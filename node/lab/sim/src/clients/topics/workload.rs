//! Generates random requests. Each request is represented by the records that it must write to the log.
//!
//! The nodes apply `max_bytes` and `max_age` exactly only if these limits are small and were set before the records
//! arrived. So the workload sets these limits when it creates a topic.

use wiber_protocol::{
    record::{Delay, Extras, Record},
    topic_op::{Discard, Setting, TopicAction},
};

use super::{
    CHAT_TOPIC, KEYS, MAX_AGE_TOPIC, NEVER_MS, NO_SETTINGS_TOPIC, RECREATED_TOPIC, SIZE_LIMITED_TOPIC,
    TABLE_TOPIC,
};
use crate::{clients::TOPICS, clock::true_time_us, dice::Dice, world::World};

pub(super) struct Workload {
    world: World,
    name: String,
    dice: Dice,
    made: u64,
    /// The topic and the id of each delayed record. The workload cancels some of these records.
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

    /// Returns the setup requests, which must complete before any other request.
    pub(super) fn first_requests(&mut self) -> Vec<Vec<Record>> {
        let mut requests = vec![
            self.topic_change_request(TABLE_TOPIC, create_topic_op(Setting::KeepPerKey(Some(1)), false)),
            self.topic_change_request(
                SIZE_LIMITED_TOPIC,
                create_topic_op(Setting::MaxBytes(Some(4_000)), false),
            ),
            self.topic_change_request(
                MAX_AGE_TOPIC,
                create_topic_op(Setting::MaxAgeMs(Some(1_500)), false),
            ),
        ];
        if self.dice.permille(300) {
            // Give a setting to a topic that the other clients use. That exempts the topic from the cluster's
            // retention, so it must now keep all its records.
            let settings = vec![Setting::Description("kept for ever".to_owned())];
            requests.push(self.topic_change_request(TOPICS[2], TopicAction::set(settings)));
        }
        requests
    }

    pub(super) fn random_request(&mut self) -> Vec<Record> {
        match self.dice.between(0, 100) {
            0..50 => vec![self.message(false)],
            50..65 => (0..self.dice.between(2, 6))
                .rev()
                .map(|left| self.batch_message(left > 0))
                .collect(),
            65..75 => vec![self.delayed_message()],
            75..79 if !self.delayed.is_empty() => {
                let age = self.dice.index(self.delayed.len().min(3));
                let (topic, id) = self.delayed[self.delayed.len() - 1 - age].clone();
                self.topic_change_request(topic, TopicAction::Cancel { id })
            }
            _ => {
                let (topic, op) = self.random_topic_op();
                self.topic_change_request(topic, op)
            }
        }
    }

    fn random_topic_op(&self) -> (&'static str, TopicAction) {
        let dice = &self.dice;
        let set = |setting| TopicAction::set(vec![setting]);
        let max_records = Setting::MaxRecords(dice.pick(&[None, Some(3), Some(10)]));
        match dice.between(0, 18) {
            0..3 => (RECREATED_TOPIC, TopicAction::Delete),
            3..7 => (RECREATED_TOPIC, create_topic_op(max_records, dice.permille(600))),
            7 => (RECREATED_TOPIC, set(Setting::DenyDelete(dice.permille(200)))),
            8 | 9 => (
                dice.pick(&[TABLE_TOPIC, RECREATED_TOPIC, MAX_AGE_TOPIC]),
                set(Setting::KeepPerKey(dice.pick(&[None, Some(1), Some(1), Some(3)]))),
            ),
            10 => (SIZE_LIMITED_TOPIC, set(max_records)),
            11 => (
                SIZE_LIMITED_TOPIC,
                set(Setting::MaxBytes(Some(dice.between(1_000, 6_000)))),
            ),
            12 | 13 => (
                SIZE_LIMITED_TOPIC,
                set(Setting::Discard(dice.pick(&[
                    Discard::Old,
                    Discard::Old,
                    Discard::New,
                ]))),
            ),
            14 => (
                MAX_AGE_TOPIC,
                set(Setting::MaxAgeMs(Some(dice.between(100, 2_000)))),
            ),
            _ => {
                let topic = dice.pick(&[
                    TABLE_TOPIC,
                    SIZE_LIMITED_TOPIC,
                    RECREATED_TOPIC,
                    NO_SETTINGS_TOPIC,
                ]);
                let end = self.world.oracle().high_watermark(topic);
                let before = dice.permille(700).then(|| dice.between(end / 2 + 1, end + 3));
                (
                    topic,
                    TopicAction::Purge {
                        before,
                        key: self.random_key(600),
                    },
                )
            }
        }
    }

    fn random_key(&self, permille: u64) -> Option<String> {
        self.dice
            .permille(permille)
            .then(|| self.dice.pick(&KEYS).to_owned())
    }

    fn topic_and_extras(&self) -> (&'static str, Extras) {
        let dice = &self.dice;
        let busy = [
            TABLE_TOPIC,
            TABLE_TOPIC,
            TABLE_TOPIC,
            TABLE_TOPIC,
            SIZE_LIMITED_TOPIC,
            SIZE_LIMITED_TOPIC,
            MAX_AGE_TOPIC,
            MAX_AGE_TOPIC,
            RECREATED_TOPIC,
            NO_SETTINGS_TOPIC,
        ];
        let topic = if dice.permille(30) {
            CHAT_TOPIC
        } else {
            dice.pick(&busy)
        };
        let key = self.random_key(if topic == TABLE_TOPIC { 970 } else { 400 });
        let extras = Extras {
            ends_key: key.is_some() && dice.permille(150),
            key,
            ttl_ms: dice
                .permille(if topic == NO_SETTINGS_TOPIC { 600 } else { 200 })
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
            .map(|key| oracle.value_offset(topic, key) + error);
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
    fn batch_message(&mut self, with_next: bool) -> Record {
        if !self.dice.permille(150) {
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

    fn topic_change_request(&mut self, topic: &str, op: TopicAction) -> Vec<Record> {
        vec![self.record(
            topic,
            Extras {
                topic_op: Some(op),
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

fn create_topic_op(setting: Setting, from_one: bool) -> TopicAction {
    TopicAction::Create {
        settings: [setting].into_iter().collect(),
        from_one,
    }
}
