//! Creates, changes and deletes consumers.

use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerOp, ConsumerStart, StreamOp};
use wiber_state::{Consumer, Selector};

use super::Stream;
use crate::{
    jetstream::{
        config::{ConsumerConfig, DeliverPolicy, Retention},
        error::{ApiError, require},
        times::Time,
    },
    platform::runtime,
    rights::{Forbidden, TopicRight},
};

/// Whether a request is allowed to create a consumer, to update an existing consumer, or both.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CreateOrUpdate {
    #[default]
    Either,
    Create,
    Update,
}

/// A consumer that the user may delete, pause and reset.
pub(super) struct ManagedConsumer<'a> {
    stream: Stream<'a>,
    name: &'a str,
    pub config: ConsumerConfig,
    revision: u64,
}

impl<'a> Stream<'a> {
    /// Calls `look` with the consumer `name`. Finds both local consumers, which exist only on this node, and consumers
    /// in the replicated state.
    pub(super) fn with_consumer<T>(
        &self,
        name: &str,
        look: impl FnOnce(&Consumer) -> T,
    ) -> Result<T, ApiError> {
        if let Some(local) = self.session.broker.consumers.local(self.name, name) {
            return local.with_state(look).ok_or(ApiError::NO_CONSUMER);
        }
        let state = self.replica.state();
        state.streams.get(self.name).ok_or(ApiError::NO_STREAM)?;
        state
            .consumers
            .nats_consumer(self.name, name)
            .map(look)
            .ok_or(ApiError::NO_CONSUMER)
    }

    /// Returns a consumer's configuration and its revision.
    pub(super) fn consumer_config(&self, name: &str) -> Result<(ConsumerConfig, u64), ApiError> {
        self.with_consumer(name, |consumer| {
            (
                ConsumerConfig::from_definition(&consumer.definition),
                consumer.revision,
            )
        })
    }

    /// Fails unless the user may manage all subjects of a durable consumer.
    fn require_manage_durable(&self, config: &ConsumerConfig) -> Result<(), Forbidden> {
        let mut subjects = config.subjects();
        self.require_manage(subjects.next())?;
        subjects.try_for_each(|subject| self.require_manage(Some(subject)))
    }

    /// Returns whether the user can see a consumer's filters, which can reveal keys. The user must be allowed to read
    /// from the consumer. For a durable consumer, the right to manage it is also enough, because an update needs the
    /// filters.
    pub(super) fn shows_filters(&self, name: &str, config: &ConsumerConfig) -> bool {
        self.session.check_consumer(self.name, name).is_ok()
            || (!config.durable_name.is_empty() && self.require_manage_durable(config).is_ok())
    }

    pub(super) fn managed_consumer(self, name: &'a str) -> Result<ManagedConsumer<'a>, ApiError> {
        let (config, revision) = self.consumer_config(name)?;
        // Managing a temporary consumer needs only the right to read, because clients delete their temporary consumers
        // when they unsubscribe.
        if config.durable_name.is_empty() {
            self.session.check_consumer(self.name, name)?;
        } else {
            self.require_manage_durable(&config)?;
        }
        Ok(ManagedConsumer {
            stream: self,
            name,
            config,
            revision,
        })
    }

    pub(super) async fn define_consumer(
        &self,
        config: ConsumerConfig,
        action: CreateOrUpdate,
        is_pedantic: bool,
        is_bound: impl FnOnce(&ConsumerConfig) -> bool,
    ) -> Result<String, ApiError> {
        let session = self.session;
        self.require(TopicRight::Subscribe)?;
        let (stream_config, stream_revision) = self.config()?;
        let mut config = config.validate_and_complete(&stream_config, is_pedantic)?;
        if config.is_push() {
            session.check_destination(&config.deliver_subject)?;
        }
        let name = match config.name.as_str() {
            "" => Alphanumeric.sample_string(&mut runtime::rng(), 8),
            name => name.to_owned(),
        };
        let old = self.consumer_config(&name).ok();
        // Keep the old `pause_until`: only a pause request may change it.
        if let Some((old, _)) = &old {
            config.pause_until.clone_from(&old.pause_until);
        }
        let definition = config.definition(session.now_us());
        (session.rights).check_filters(self.name, &definition.filters, &self.replica.state().streams)?;
        if let Some((old, revision)) = old {
            session.check_consumer(self.name, &name)?;
            if old != config {
                require(
                    action != CreateOrUpdate::Create,
                    (400, 10148),
                    "consumer already exists",
                )?;
                config.check_update(&old, is_bound(&old))?;
                if !old.durable_name.is_empty() && may_lose_messages(&old, &config) {
                    self.require_manage_durable(&old)?;
                }
                config.check_work_queue(&stream_config)?;
                self.redefine(&name, definition, revision).await?;
            }
            return Ok(name);
        }
        require(
            action != CreateOrUpdate::Update,
            (400, 10149),
            "consumer does not exist",
        )?;
        config.check_work_queue(&stream_config)?;
        let is_shared = stream_config.retention == Retention::WorkQueue
            && self.replica.state().consumers.nats_consumer_count(self.name) > 0;
        let text = "multiple non-filtered consumers not allowed on workqueue stream";
        require(
            !is_shared || config.subjects().next().is_some(),
            (400, 10099),
            text,
        )?;
        let start = self.consumer_start(&config, &definition).await?;
        // With interest retention, replicate even a consumer that would otherwise be local. The stream keeps a message
        // only for the consumers in the replicated state, so a local consumer would miss messages.
        if config.is_local() && stream_config.retention != Retention::Interest {
            session
                .broker
                .create_local_consumer(self.replica, (self.name, &name), definition, start)?;
        } else {
            let op = ConsumerOp::Define {
                definition,
                start,
                replaces: 0,
                stream_revision,
            };
            self.change_consumer(&name, op).await?;
        }
        Ok(name)
    }

    async fn change_consumer(&self, name: &str, op: ConsumerOp) -> Result<(), ApiError> {
        self.change(StreamOp::Consumer(name.to_owned(), op))
            .await
            .map(drop)
    }

    /// Replaces a consumer's definition. Fails unless the consumer's current revision is `replaces`.
    async fn redefine(
        &self,
        name: &str,
        definition: ConsumerDefinition,
        replaces: u64,
    ) -> Result<(), ApiError> {
        let consumers = &self.session.broker.consumers;
        if let Some(local) = consumers.local(self.name, name) {
            local.change_local(|consumer| consumer.redefine(consumer.revision + 1, definition.into()));
            return Ok(());
        }
        let start = ConsumerStart {
            offset: consumers.searched_offset(self.name, name),
            newest_below: 0,
        };
        let op = ConsumerOp::Define {
            definition,
            start,
            replaces,
            stream_revision: self.config()?.1,
        };
        self.change_consumer(name, op).await
    }

    /// Returns where a new consumer begins.
    async fn consumer_start(
        &self,
        config: &ConsumerConfig,
        definition: &ConsumerDefinition,
    ) -> Result<ConsumerStart, ApiError> {
        let Self { replica, name, .. } = *self;
        let (first, end) = {
            let state = replica.state();
            let (_, topic) = state.stream(name).ok_or(ApiError::NO_STREAM)?;
            let end = topic.high_watermark + 1;
            (topic.next_stored(0).unwrap_or(end), end)
        };
        let selector = Selector::for_subjects(name, &definition.filters);
        let (mut offset, mut newest_below) = (end, 0);
        match config.deliver_policy {
            DeliverPolicy::All => offset = first,
            DeliverPolicy::New => {}
            DeliverPolicy::Last => {
                offset = replica
                    .last_matching_offset(selector)
                    .await
                    .unwrap_or(end)
                    .min(end);
            }
            DeliverPolicy::ByStartSequence => offset = config.opt_start_seq.min(u64::MAX / 2).max(first),
            DeliverPolicy::ByStartTime => {
                offset = replica
                    .first_stored_since(name, config.start_us().unwrap_or(0))
                    .await?;
                offset = replica
                    .next_matching_offset(selector, offset)
                    .await
                    .unwrap_or(offset);
            }
            DeliverPolicy::LastPerSubject => {
                newest_below = end;
                let searched = replica.visit_subjects(selector, |_, versions| {
                    offset = offset.min(versions.within(0..end).next_back().unwrap_or(end));
                });
                searched.await;
            }
        }
        Ok(ConsumerStart { offset, newest_below })
    }
}

/// Returns whether an update of a consumer could lose messages. For example, a short `inactive_threshold` could delete
/// the consumer, a changed filter could skip messages, and changed rules could reorder or drop messages.
fn may_lose_messages(old: &ConsumerConfig, new: &ConsumerConfig) -> bool {
    new.durable_name != old.durable_name
        || new.inactivity_timeout() != old.inactivity_timeout()
        || new.subjects().ne(old.subjects())
        || new.rules().ok() != old.rules().ok()
}

impl ManagedConsumer<'_> {
    pub(super) async fn delete(self) -> Result<(), ApiError> {
        let (stream, broker) = (self.stream, &self.stream.session.broker);
        if let Some(local) = broker.consumers.local(stream.name, self.name) {
            local.end();
        } else {
            stream.change_consumer(self.name, ConsumerOp::Delete).await?;
            // This lookup is only for its side effect: it notices that the consumer is deleted, and stops the
            // consumer's task.
            broker.consumer(stream.name, self.name);
        }
        Ok(())
    }

    pub(super) async fn pause(mut self, until: Option<Time>) -> Result<ConsumerConfig, ApiError> {
        self.config.pause_until = until.filter(Time::is_set);
        let definition = self.config.definition(self.stream.session.now_us());
        self.stream.redefine(self.name, definition, self.revision).await?;
        Ok(self.config)
    }

    pub(super) async fn reset(self, sequence: Option<u64>) -> Result<u64, ApiError> {
        let Self {
            stream,
            name,
            config,
            revision: replaces,
        } = self;
        if let Some(sequence) = sequence {
            let (is_allowed, text) = match (config.deliver_policy, config.start_us()) {
                (DeliverPolicy::All | DeliverPolicy::ByStartSequence, _) => {
                    (sequence >= config.opt_start_seq, "invalid reset: below start seq")
                }
                (_, Some(us)) => (
                    sequence >= stream.replica.first_offset_since(stream.name, us).await?,
                    "invalid reset: below start time",
                ),
                _ => (false, "invalid reset: not allowed"),
            };
            require(is_allowed, (400, 10204), text)?;
        }
        let floor = stream.with_consumer(name, |consumer| consumer.progress.ack_floor.1)?;
        let offset = sequence.unwrap_or(floor + 1).min(u64::MAX / 2);
        match stream.session.broker.consumers.local(stream.name, name) {
            Some(local) => local.change_local(|consumer| consumer.reset(consumer.revision + 1, offset)),
            None => {
                stream
                    .change_consumer(name, ConsumerOp::Reset { offset, replaces })
                    .await?;
            }
        }
        Ok(offset)
    }
}
