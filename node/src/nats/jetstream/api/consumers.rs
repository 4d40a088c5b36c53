//! Creates, changes and deletes consumers.

use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use serde_json::json;
use wiber_broker::{
    platform::runtime,
    rights::{SubjectUse, TopicRight},
};
use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerOp, ConsumerStart, StreamOp};
use wiber_state::{Consumer, Selector};

use super::{Answered, Api};
use crate::nats::jetstream::{
    config::{self, ConsumerConfig, DeliverPolicy, Retention},
    error::{ApiError, require},
};

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    Either,
    Create,
    Update,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CreateRequest {
    pedantic: bool,
    stream_name: String,
    config: ConsumerConfig,
    action: Action,
}

impl CreateRequest {
    /// Parses a request, and puts the consumer's name into its configuration. `stream`, `name` and `filter` come from the
    /// request's subject and must agree with its body. `name` and `filter` may be empty.
    fn parse(body: &[u8], stream: &str, name: &str, filter: &str) -> Result<Self, ApiError> {
        let mut request: Self = config::parse(body)?;
        let config = &mut request.config;
        config.refuse_unknown()?;
        if request.stream_name != stream {
            return Err(ApiError::OTHER_STREAM);
        }
        let agree = |one: &str, other: &str| one.is_empty() || other.is_empty() || one == other;
        let text = "consumer name in subject does not match durable name in request";
        require(agree(name, &config.durable_name), (400, 10017), text)?;
        let text = "Consumer Durable and Name have to be equal if both are provided";
        require(
            !name.is_empty() || agree(&config.name, &config.durable_name),
            (400, 10132),
            text,
        )?;
        let text = "Consumer create request did not match filtered subject from create subject";
        require(
            filter.is_empty() || filter == config.filter_subject,
            (400, 10131),
            text,
        )?;
        let names = [name, &config.durable_name, &config.name];
        let chosen = names.into_iter().find(|name| !name.is_empty()).map(str::to_owned);
        config.name = chosen.unwrap_or_default();
        Ok(request)
    }
}

impl Api<'_> {
    /// Looks at a consumer, which is local or replicated.
    pub(super) fn with_consumer<T>(
        &self,
        stream: &str,
        name: &str,
        look: impl FnOnce(&Consumer) -> T,
    ) -> Result<T, ApiError> {
        if let Some(local) = self.jetstream.broker.consumers().local(stream, name) {
            return local.with_state(look).ok_or(ApiError::NO_CONSUMER);
        }
        let state = self.replica.state();
        state.streams.get(stream).ok_or(ApiError::NO_STREAM)?;
        state
            .consumers
            .nats(stream, name)
            .map(look)
            .ok_or(ApiError::NO_CONSUMER)
    }

    pub(super) fn require_consumer(&self, stream: &str, name: &str) -> Result<(), ApiError> {
        let checked = self.jetstream.check_consumer(self.rights, stream, name);
        checked.map_err(|error| ApiError::new(403, 10003, error.to_string()))
    }

    /// Fails unless the client may manage all subjects of a durable consumer.
    pub(super) fn require_durable(&self, stream: &str, config: &ConsumerConfig) -> Result<(), ApiError> {
        self.require(TopicRight::Manage, stream)?;
        let mut subjects = config.subjects();
        self.require_subjects(SubjectUse::manage(stream, subjects.next()))?;
        subjects.try_for_each(|subject| self.require_subjects(SubjectUse::manage(stream, Some(subject))))
    }

    /// Returns the configuration and the revision of a consumer, if the client may delete, pause or reset it.
    pub(super) fn managed_consumer(
        &self,
        stream: &str,
        name: &str,
    ) -> Result<(ConsumerConfig, u64), ApiError> {
        self.visible(stream)?;
        let (config, revision) = self.with_consumer(stream, name, |consumer| {
            (ConsumerConfig::stored(&consumer.definition), consumer.revision)
        })?;
        // Clients delete their own temporary consumers when they unsubscribe.
        if config.durable_name.is_empty() {
            self.require_consumer(stream, name)?;
        } else {
            self.require_durable(stream, &config)?;
        }
        Ok((config, revision))
    }

    pub(super) async fn create_consumer(&self, stream: &str, name: &str, filter: &str) -> Answered {
        self.require(TopicRight::Subscribe, stream)?;
        let CreateRequest {
            config,
            action,
            pedantic,
            ..
        } = CreateRequest::parse(self.body, stream, name, filter)?;
        let (stream_config, stream_revision) = self.stream_config(stream)?;
        let mut config = config.complete(&stream_config, pedantic)?;
        if config.is_push() {
            self.jetstream
                .check_destination(self.rights, &config.deliver_subject)
                .map_err(|error| ApiError::new(403, 10003, error.to_string()))?;
        }
        let name = &match config.name.as_str() {
            "" => Alphanumeric.sample_string(&mut runtime::rng(), 8),
            name => name.to_owned(),
        };
        let old = self
            .with_consumer(stream, name, |old| {
                (ConsumerConfig::stored(&old.definition), old.revision)
            })
            .ok();
        // Only a request to pause changes the pause.
        if let Some((old, _)) = &old {
            config.pause_until.clone_from(&old.pause_until);
        }
        let definition = config.definition(self.jetstream.now_us());
        let checked = (self.rights).check_filters(stream, &definition.filters, &self.replica.state().streams);
        checked.map_err(|error| ApiError::new(403, 10003, error.to_string()))?;
        if old.is_some() {
            self.require_consumer(stream, name)?;
        }
        match &old {
            Some((old, _)) if *old == config => return self.consumer_info(stream, name).await,
            Some((old, _)) => {
                require(action != Action::Create, (400, 10148), "consumer already exists")?;
                let is_bound = self
                    .jetstream
                    .hub
                    .router
                    .lock()
                    .is_bound(&old.deliver_subject, &old.deliver_group);
                config.check_update(old, is_bound)?;
                // A short `inactive_threshold` would delete the consumer, another filter would skip messages, and other rules could reorder or drop them.
                let may_lose = config.durable_name != old.durable_name
                    || config.inactive_time() != old.inactive_time()
                    || config.subjects().ne(old.subjects())
                    || config.rules().ok() != old.rules().ok();
                if may_lose && !old.durable_name.is_empty() {
                    self.require_durable(stream, old)?;
                }
            }
            None => require(action != Action::Update, (400, 10149), "consumer does not exist")?,
        }
        config.check_work_queue(&stream_config)?;
        let is_shared = stream_config.retention == Retention::WorkQueue
            && old.is_none()
            && self.replica.state().consumers.count_in(stream) > 0;
        require(
            !is_shared || config.subjects().next().is_some(),
            (400, 10099),
            "multiple non-filtered consumers not allowed on workqueue stream",
        )?;
        if let Some((_, revision)) = old {
            self.redefine(stream, name, definition, revision).await?;
            return self.consumer_info(stream, name).await;
        }
        let start = self.start(stream, &config, &definition).await?;
        // A stream keeps messages only for the consumers that all nodes know.
        if config.is_local() && stream_config.retention != Retention::Interest {
            self.jetstream
                .broker
                .define_local(&self.replica, (stream, name), definition, start)?;
        } else {
            let op = ConsumerOp::Define {
                definition,
                start,
                replaces: 0,
                stream_revision,
            };
            self.change(stream, StreamOp::Consumer(name.clone(), op)).await?;
        }
        self.consumer_info(stream, name).await
    }

    /// Replaces the revision `replaces` of a consumer.
    pub(super) async fn redefine(
        &self,
        stream: &str,
        name: &str,
        definition: ConsumerDefinition,
        replaces: u64,
    ) -> Result<(), ApiError> {
        if let Some(local) = self.jetstream.broker.consumers().local(stream, name) {
            local.change_local(|consumer| consumer.redefine(consumer.revision + 1, definition.into()));
            return Ok(());
        }
        let start = ConsumerStart {
            offset: self.jetstream.broker.consumers().searched(stream, name),
            newest_below: 0,
        };
        let op = ConsumerOp::Define {
            definition,
            start,
            replaces,
            stream_revision: self.stream_config(stream)?.1,
        };
        self.change(stream, StreamOp::Consumer(name.to_owned(), op))
            .await
            .map(drop)
    }

    async fn start(
        &self,
        stream: &str,
        config: &ConsumerConfig,
        definition: &ConsumerDefinition,
    ) -> Result<ConsumerStart, ApiError> {
        let (first, end) = {
            let state = self.replica.state();
            let (_, topic) = state.stream(stream).ok_or(ApiError::NO_STREAM)?;
            (
                topic.next_stored(0).unwrap_or(topic.high_watermark + 1),
                topic.high_watermark + 1,
            )
        };
        let selector = Selector::of(stream, &definition.filters);
        let (mut offset, mut newest_below) = (end, 0);
        match config.deliver_policy {
            DeliverPolicy::All => offset = first,
            DeliverPolicy::New => {}
            DeliverPolicy::Last => offset = self.replica.last_wanted(selector).await.unwrap_or(end).min(end),
            DeliverPolicy::ByStartSequence => offset = config.opt_start_seq.min(u64::MAX / 2).max(first),
            DeliverPolicy::ByStartTime => {
                offset = self
                    .replica
                    .first_stored_since(stream, config.start_us().unwrap_or(0))
                    .await?;
                let wanted = self.replica.next_wanted(selector, offset).await;
                offset = wanted.unwrap_or(offset);
            }
            DeliverPolicy::LastPerSubject => {
                newest_below = end;
                let searched = self.replica.visit_subjects(selector, |_, versions| {
                    offset = offset.min(versions.within(0..end).next_back().unwrap_or(end));
                });
                searched.await;
            }
        }
        Ok(ConsumerStart { offset, newest_below })
    }

    pub(super) async fn delete_consumer(&self, stream: &str, name: &str) -> Answered {
        self.managed_consumer(stream, name)?;
        if let Some(local) = self.jetstream.broker.consumers().local(stream, name) {
            local.end();
        } else {
            self.change(stream, StreamOp::Consumer(name.to_owned(), ConsumerOp::Delete))
                .await?;
            // This ends the task of the deleted consumer.
            self.jetstream.broker.consumer(stream, name);
        }
        Ok(json!({ "success": true }))
    }
}
