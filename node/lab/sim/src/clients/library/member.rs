//! Simulated programs that join a consumer group with the client library. The simulated operator never deletes this
//! group or moves its position.

use std::time::Duration;

use wiber_client::{AckError, GroupOptions, Member, MemberEvent, RecordDetails, SubscribeStart};

use super::Program;
use crate::{
    clients::TOPICS,
    count::Count,
    say,
    world::oracle::{HandOut, ReceivedRecord},
};

const GROUP: &str = "lib";

impl Program {
    pub(super) async fn work(self) {
        let topic = self.clients.dice("libgroup", 0).pick(&TOPICS);
        let options = GroupOptions::new()
            .start(SubscribeStart::Beginning)
            .ack_timeout(Duration::from_millis(self.dice.pick(&[200, 600, 1_500])))
            .max_deliveries(20)
            .max_in_flight(self.dice.pick(&[1, 4, 30]));
        loop {
            match self.client.join(topic, GROUP, options) {
                Ok(member) => self.consume_as_member(topic, member).await,
                Err(error) => return self.fail(&format!("cannot join: {error}")),
            }
        }
    }

    async fn consume_as_member(&self, topic: &str, mut member: Member) {
        while let Some(event) = member.next().await {
            match event {
                MemberEvent::Record(record) => {
                    let Some(handed_out) = self.report_delivery(topic, GROUP, (*record).clone()) else {
                        return;
                    };
                    say!(self.world(), self.name, "{handed_out:?}");
                    let what = if self.clients.is_winding_down() {
                        0
                    } else {
                        self.dice.between(0, 100)
                    };
                    match what {
                        0..75 => self.acknowledge(topic, &member, &record).await,
                        75..85 => member.nack(&record).await,
                        85..98 => self.world().count(Count::GroupForgotten),
                        _ => return self.world().count(Count::GroupVanished),
                    }
                }
                MemberEvent::Joined { node } => say!(self.world(), self.name, "joined at {node}"),
                MemberEvent::Skipped { last, .. } => {
                    self.clients.cluster.run_oracle_checks();
                    self.oracle()
                        .record_reported_deletion(self.world(), topic, last + 1, &self.name);
                }
                MemberEvent::Disconnected { reason } => say!(self.world(), self.name, "{reason}"),
                MemberEvent::Ended { reason } => self.fail(&format!("the group membership ended: {reason}")),
            }
        }
    }

    async fn acknowledge(&self, topic: &str, member: &Member, record: &RecordDetails) {
        let acked = member.ack(record).await;
        say!(self.world(), self.name, "ack {}: {acked:?}", record.offset);
        match acked {
            Ok(()) => {
                self.world().count(Count::LibraryAcked);
                self.oracle().group_acked(topic, GROUP, record.offset);
            }
            Err(AckError::Unknown(_) | AckError::Unavailable(_)) => {}
            Err(error) => self.fail(&format!("cannot acknowledge {}: {error}", record.offset)),
        }
    }

    /// Reports to the oracle that a group member received a record. If the record belongs to another group or topic,
    /// the simulation fails, and the function returns `None`.
    pub(super) fn report_delivery(&self, topic: &str, group: &str, record: RecordDetails) -> Option<HandOut> {
        let text = format!("{record:?}");
        let Some((shown, of, delivery)) = ReceivedRecord::split_delivery(record) else {
            self.fail(&format!("delivered without a group: {text}"));
            return None;
        };
        if of != group || shown.topic != topic {
            self.fail(&format!("delivered to a member of {group} of {topic}: {text}"));
            return None;
        }
        let handed_out = HandOut {
            topic: topic.to_owned(),
            group: of,
            offset: shown.offset,
            delivery,
        };
        self.oracle().record_delivery(handed_out.clone(), &self.name);
        self.oracle()
            .check_received_record(self.world(), shown, &self.name);
        Some(handed_out)
    }
}
