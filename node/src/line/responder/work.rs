//! Answers the commands of workers that are not submitted like publishes, and `DELAYED`.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::timeout};
use wiber_broker::{
    GroupRefusal, Joining, Replica,
    delivery::{
        Pulled,
        compat::{MemberLimits, NewGroup},
    },
    observe::counters::count_many,
};
use wiber_protocol::line::{Reply, WorkReply, WorkRequest};
use wiber_state::{Key, Kind};

use super::{Disconnected, Queued, Responder};

impl Responder {
    pub(super) async fn work(
        &mut self,
        mut key: Key,
        request: WorkRequest,
        deliveries: &mut mpsc::Receiver<Queued>,
    ) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        self.flush().await?;
        let broker = self.clients.broker.clone();
        let answered = match request {
            WorkRequest::Work { max_in_flight } => {
                let limits = MemberLimits::from(usize::try_from(max_in_flight).unwrap_or(1));
                let (settings, address) = (NewGroup::default(), self.address);
                return self
                    .join(Joining {
                        key,
                        start: None,
                        settings,
                        limits,
                        extends: true,
                        address,
                    })
                    .await;
            }
            WorkRequest::Pull { max, wait_ms } => self.pull(&replica, &key, max, wait_ms, deliveries).await?,
            WorkRequest::Set { start, changes } => {
                let config = broker
                    .groups()
                    .set(&replica, &key, start, changes, &self.own_writes)
                    .await;
                config.map(|config| WorkReply::GroupSet(config).write(&mut self.out))
            }
            WorkRequest::Drain => {
                let is_member = self.drain(&key);
                WorkReply::Draining(is_member).write(&mut self.out);
                Ok(())
            }
            WorkRequest::SeekSince(us) => {
                let (moved, topic, group) = (
                    broker.groups().seek_since(&replica, &key, us).await,
                    &key.topic,
                    &key.name,
                );
                moved.map(|next_offset| {
                    Reply::GroupMoved {
                        topic,
                        group,
                        next_offset,
                    }
                    .write(&mut self.out);
                })
            }
            WorkRequest::Settle {
                redrives,
                letters,
                within,
                is_nats,
            } => {
                if is_nats {
                    key.kind = Kind::Nats;
                }
                let settled = broker
                    .groups()
                    .settle(&replica, key.clone(), redrives, letters, within)
                    .await;
                let reply = if redrives {
                    WorkReply::Redriven
                } else {
                    WorkReply::Dropped
                };
                settled.map(|settled| reply(settled).write(&mut self.out))
            }
            WorkRequest::Answer { .. } | WorkRequest::Finish { .. } => {
                unreachable!("the reader submits answers")
            }
        };
        if let Err(refusal) = answered {
            self.refuse_group(&key, refusal);
        }
        Ok(())
    }

    /// Answers `PULL`. The wait also ends with the client's input, because the client may be gone. Meanwhile it receives
    /// the records of its subscriptions.
    async fn pull(
        &mut self,
        replica: &Arc<Replica>,
        key: &Key,
        max: u64,
        wait_ms: u64,
        deliveries: &mut mpsc::Receiver<Queued>,
    ) -> Result<Result<(), GroupRefusal>, Disconnected> {
        let (broker, input_ended) = (self.clients.broker.clone(), self.input_ended.clone());
        let waited = timeout(Duration::from_millis(wait_ms), input_ended.cancelled());
        let give_up = async {
            if wait_ms > 0 {
                drop(waited.await);
            }
        };
        let mut pulling = pin!(broker.groups().pull(replica, key, max, give_up));
        let pulled = loop {
            tokio::select! {
                biased;
                pulled = &mut pulling => break pulled,
                Some(delivery) = deliveries.recv() => self.deliver(delivery)?,
            }
            self.flush().await?;
        };
        self.check_running(&key.topic)?;
        Ok(pulled.map(|pulled| {
            let jobs = pulled.map(Pulled::into_jobs).unwrap_or_default();
            for job in &jobs {
                job.write(&key.name, &mut self.out);
            }
            count_many(&broker.counters().delivered, jobs.len());
            WorkReply::Pulled(jobs.len() as u64).write(&mut self.out);
        }))
    }

    /// Answers `DELAYED` with a strong read.
    pub(super) async fn delayed(&mut self, topic: &str, after: &str, limit: u64) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        self.flush().await?;
        match replica.await_read_index().await {
            Ok(()) => {
                let records =
                    replica.delayed_records(topic, after, usize::try_from(limit).unwrap_or(usize::MAX));
                WorkReply::DelayedRecords(records).write(&mut self.out);
            }
            Err(error) => Reply::Unavailable {
                reason: &error.to_string(),
            }
            .write(&mut self.out),
        }
        Ok(())
    }
}
