//! Describes and lists consumers.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use wiber_state::{Key, Selector};

use super::{Answered, Api, page, page_size, usage::unless_deleted};
use crate::nats::jetstream::{
    config::{self, ConsumerConfig},
    error::ApiError,
    time_text,
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    offset: usize,
}

impl Api<'_> {
    pub(super) async fn consumer_info(&self, stream: &str, name: &str) -> Answered {
        let position = |(deliveries, offset): (u64, u64), time_us: Option<i64>| {
            let mut position = json!({ "consumer_seq": deliveries, "stream_seq": offset });
            if time_us.is_some() {
                position["last_active"] = json!(time_text(time_us));
            }
            position
        };
        let searched = self.jetstream.broker.consumers().searched(stream, name);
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
                consumer.next.max(searched),
            )
        })?;
        let selector = Selector {
            newest_below,
            ..Selector::of(stream, &definition.filters)
        };
        let config = ConsumerConfig::stored(&definition);
        let passed = self.replica.state().passed_count(&Key::nats(stream, name));
        info["num_pending"] = json!(passed + self.replica.count_wanted(selector, next).await.0);
        info["num_waiting"] = json!(self.jetstream.broker.consumers().waiting_pulls(stream, name));
        if self
            .jetstream
            .hub
            .router
            .lock()
            .is_bound(&config.deliver_subject, &config.deliver_group)
        {
            info["push_bound"] = json!(true);
        }
        self.describe_pause(&config, &mut info);
        info["cluster"] = self.cluster();
        info["config"] = config.shown();
        info["ts"] = json!(self.now());
        Ok(info)
    }

    pub(super) fn describe_pause(&self, config: &ConsumerConfig, answer: &mut Value) {
        if let Some(left) = config.pause_left(self.jetstream.now_us()) {
            (answer["paused"], answer["pause_remaining"]) = (
                json!(true),
                json!(i64::try_from(left.as_nanos()).unwrap_or(i64::MAX)),
            );
        }
    }

    pub(super) fn consumer_names(&self, stream: &str) -> Result<Vec<Arc<str>>, ApiError> {
        let mut names = self.jetstream.broker.consumers().local_names(stream);
        let state = self.replica.state();
        state.streams.get(stream).ok_or(ApiError::NO_STREAM)?;
        names.extend(
            state
                .consumers
                .of_topic(Key::nats(stream, ""))
                .map(|(key, _)| key.name.clone()),
        );
        names.sort();
        Ok(names)
    }

    pub(super) async fn list_consumers(&self, stream: &str, is_full: bool) -> Answered {
        self.visible(stream)?;
        let ListRequest { offset } = config::parse(self.body)?;
        let (names, mut items) = (self.consumer_names(stream)?, Vec::new());
        for name in names.iter().skip(offset).take(page_size(is_full)) {
            items.extend(if is_full {
                unless_deleted(self.consumer_info(stream, name).await)?
            } else {
                Some(json!(**name))
            });
        }
        Ok(page(names.len(), offset, is_full, "consumers", &items))
    }
}
