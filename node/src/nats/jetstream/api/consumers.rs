//! Creates, changes, describes and lists consumers.

use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use serde_json::json;
use wiber_broker::{
    platform::runtime,
    rights::{SubjectUse, TopicRight},
};
use wiber_protocol::stream_op::{ConsumerDefinition, ConsumerOp, ConsumerStart, StreamOp};
use wiber_state::{Consumer, Key, Selector};

use super::{Answered, Api, page, page_size};
use crate::nats::jetstream::{
    config::{self, ConsumerConfig, DeliverPolicy},
    error::{ApiError, require},
    time_text,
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
#[serde(default)]
struct CreateRequest {
    stream_name: String,
    config: ConsumerConfig,
    action: Action,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ListRequest {
    offset: usize,
}

impl CreateRequest {
    /// Parses a request, and puts the consumer's name into its configuration. `stream`, `name` and `filter` come from the
    /// request's subject and must agree with its body. `name` and `filter` may be empty.
    fn parse(body: &[u8], stream: &str, name: &str, filter: &str) -> Result<Self, ApiError> {
        let mut request: Self = config::parse(body)?;
        let config = &mut request.config;
        if request.stream_name != stream {
            return Err(ApiError::OTHER_STREAM);
        }
        let agree = |one: &str, other: &str| one.is_empty() || other.is_empty() || one == other;
        let text = "consumer name in subject does not match durable name in request";
        require(
            agree(name, &config.durable_name) && agree(name, &config.name),
            (400, 10017),
            text,
        )?;
        let text = "Consumer Durable and Name have to be equal if both are provided";
        require(agree(&config.name, &config.durable_name), (400, 10132), text)?;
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
    fn with_consumer<T>(
        &self,
        stream: &str,
        name: &str,
        look: impl FnOnce(&Consumer) -> T,
    ) -> Result<T, ApiError> {
        if let Some(local) = self.jetstream.consumers.local(stream, name) {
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

    fn require_consumer(&self, stream: &str, name: &str) -> Result<(), ApiError> {
        let checked = self.jetstream.check_consumer(self.rights, stream, name);
        checked.map_err(ApiError::forbidden)
    }

    /// Fails unless the client may manage all subjects of a durable consumer.
    fn require_durable(&self, stream: &str, config: &ConsumerConfig) -> Result<(), ApiError> {
        self.require(TopicRight::Manage, stream)?;
        let mut subjects = config.subjects();
        self.require_subjects(SubjectUse::manage(stream, subjects.next()))?;
        subjects.try_for_each(|subject| self.require_subjects(SubjectUse::manage(stream, Some(subject))))
    }

    pub(super) async fn create_consumer(&self, stream: &str, name: &str, filter: &str) -> Answered {
        self.require(TopicRight::Subscribe, stream)?;
        let (stream_config, stream_revision) = self.stream_config(stream)?;
        let CreateRequest { config, action, .. } = CreateRequest::parse(self.body, stream, name, filter)?;
        let config = config.complete(&stream_config)?;
        if config.is_push() && !self.rights.may_direct_to(&config.deliver_subject) {
            self.require(TopicRight::Publish, &config.deliver_subject)?;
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
        let definition = config.definition();
        let checked = (self.rights).check_filters(stream, &definition.filters, &self.replica.state().streams);
        checked.map_err(ApiError::forbidden)?;
        if old.is_some() {
            self.require_consumer(stream, name)?;
        }
        match &old {
            Some((old, _)) if *old == config => return self.consumer_info(stream, name).await,
            Some((old, _)) => {
                require(action != Action::Create, (400, 10148), "consumer already exists")?;
                config.check_update(old)?;
                // A short `inactive_threshold` would delete the consumer, another filter would skip messages, and other rules could reorder or drop them.
                let may_lose = config.inactive_time() != old.inactive_time()
                    || config.subjects().ne(old.subjects())
                    || config.rules().ok() != old.rules().ok();
                if may_lose && !old.durable_name.is_empty() {
                    self.require_durable(stream, old)?;
                }
            }
            None => require(action != Action::Update, (400, 10149), "consumer does not exist")?,
        }
        let start = self.start(stream, &config, &definition).await?;
        if config.is_local() {
            self.jetstream
                .define_local(&self.replica, (stream, name), definition, start)?;
        } else {
            let op = ConsumerOp::Define {
                definition,
                start,
                replaces: old.map_or(0, |(_, revision)| revision),
                stream_revision,
            };
            self.change(stream, StreamOp::Consumer(name.clone(), op)).await?;
        }
        self.consumer_info(stream, name).await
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
            DeliverPolicy::ByStartSequence => offset = config.opt_start_seq.min(u64::MAX / 2),
            DeliverPolicy::ByStartTime => {
                offset = self
                    .replica
                    .first_since(stream, config.start_us().unwrap_or(0))
                    .await?;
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

    pub(super) async fn consumer_info(&self, stream: &str, name: &str) -> Answered {
        let position = |(deliveries, offset): (u64, u64), time_us: Option<i64>| {
            let mut position = json!({ "consumer_seq": deliveries, "stream_seq": offset });
            if time_us.is_some() {
                position["last_active"] = json!(time_text(time_us));
            }
            position
        };
        let (mut info, definition, newest_below, next) = self.with_consumer(stream, name, |consumer| {
            let info = json!({
                "stream_name": stream,
                "name": name,
                "created": time_text(Some(consumer.created_us)),
                "delivered": position(consumer.delivered, consumer.delivered_us),
                "ack_floor": position(consumer.ack_floor, consumer.acknowledged_us),
                "num_ack_pending": consumer.pending_count(),
                "num_redelivered": consumer.redelivered_count(),
            });
            (
                info,
                consumer.definition.clone(),
                consumer.newest_below,
                consumer.next,
            )
        })?;
        let selector = Selector {
            newest_below,
            ..Selector::of(stream, &definition.filters)
        };
        let config = ConsumerConfig::stored(&definition);
        let passed = self.replica.state().passed_count(&Key::nats(stream, name));
        info["num_pending"] = json!(passed + self.replica.count_wanted(selector, next).await.0);
        info["num_waiting"] = json!(self.jetstream.consumers.waiting_pulls(stream, name));
        if self.jetstream.hub.router.lock().has_subscriber(
            &config.deliver_subject,
            &config.deliver_group,
            true,
        ) {
            info["push_bound"] = json!(true);
        }
        info["config"] = config.shown();
        info["ts"] = json!(self.now());
        Ok(info)
    }

    pub(super) async fn delete_consumer(&self, stream: &str, name: &str) -> Answered {
        self.visible(stream)?;
        let config = self.with_consumer(stream, name, |consumer| {
            ConsumerConfig::stored(&consumer.definition)
        })?;
        // Clients delete their own temporary consumers when they unsubscribe.
        if config.durable_name.is_empty() {
            self.require_consumer(stream, name)?;
        } else {
            self.require_durable(stream, &config)?;
        }
        if let Some(local) = self.jetstream.consumers.local(stream, name) {
            local.end();
        } else {
            self.change(stream, StreamOp::Consumer(name.to_owned(), ConsumerOp::Delete))
                .await?;
            // This ends the task of the deleted consumer.
            self.jetstream.consumer(stream, name);
        }
        Ok(json!({ "success": true }))
    }

    pub(super) async fn list_consumers(&self, stream: &str, is_full: bool) -> Answered {
        self.visible(stream)?;
        let ListRequest { offset } = config::parse(self.body)?;
        let mut names = self.jetstream.consumers.local_names(stream);
        {
            let state = self.replica.state();
            state.streams.get(stream).ok_or(ApiError::NO_STREAM)?;
            names.extend(
                state
                    .consumers
                    .of_topic(Key::nats(stream, ""))
                    .map(|(key, _)| key.name.clone()),
            );
        }
        names.sort_unstable();
        let mut items = Vec::new();
        for name in names.iter().skip(offset).take(page_size(is_full)) {
            match if is_full {
                self.consumer_info(stream, name).await
            } else {
                Ok(json!(**name))
            } {
                Err(error) if error == ApiError::NO_CONSUMER => {}
                item => items.push(item?),
            }
        }
        Ok(page(names.len(), offset, is_full, "consumers", &items))
    }
}
