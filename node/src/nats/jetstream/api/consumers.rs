//! Parses and answers the requests for consumers.

use serde::Deserialize;
use serde_json::{Value, json};
use wiber_broker::{
    jetstream::{
        config::{self, ConsumerConfig},
        error::{ApiError, require},
        times::{Time, time_text},
    },
    streams::CreateOrUpdate,
};

use super::{Api, ApiResult, page, with_versions};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CreateRequest {
    pedantic: bool,
    stream_name: String,
    config: ConsumerConfig,
    action: CreateOrUpdate,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PauseRequest {
    pause_until: Option<Time>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResetRequest {
    seq: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    offset: usize,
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
    pub(super) async fn create_consumer(&self, stream: &str, name: &str, filter: &str) -> ApiResult {
        let parsed = CreateRequest::parse(self.body, stream, name, filter);
        let request = parsed.map_err(|error| {
            self.streams
                .open_readable(stream)
                .map_or_else(Into::into, |_| error)
        })?;
        let is_bound = |config: &ConsumerConfig| self.is_bound(config);
        let defined =
            self.streams
                .define_consumer(stream, request.config, request.action, request.pedantic, is_bound);
        self.consumer_info(stream, &defined.await?).await
    }

    pub(super) async fn delete_consumer(&self, stream: &str, name: &str) -> ApiResult {
        self.streams.delete_consumer(stream, name).await?;
        Ok(json!({ "success": true }))
    }

    pub(super) async fn pause(&self, stream: &str, name: &str) -> ApiResult {
        let PauseRequest { pause_until } = config::parse(self.body)?;
        let config = self.streams.pause_consumer(stream, name, pause_until).await?;
        let until = (config.pause_until.clone()).map_or_else(|| time_text(None), String::from);
        let mut answer = json!({ "paused": false, "pause_until": until });
        self.describe_pause(&config, &mut answer);
        Ok(answer)
    }

    pub(super) async fn reset(&self, stream: &str, name: &str) -> ApiResult {
        let ResetRequest { seq } = config::parse(self.body)?;
        let offset = self.streams.reset_consumer(stream, name, seq).await?;
        let mut info = self.consumer_info(stream, name).await?;
        info["reset_seq"] = json!(offset);
        Ok(info)
    }

    pub(super) async fn consumer_info(&self, stream: &str, name: &str) -> ApiResult {
        let info = self.streams.open_visible(stream)?.consumer_info(name).await?;
        let [delivered, ack_floor] =
            [info.delivered, info.ack_floor].map(|((deliveries, offset), time_us)| {
                let mut position = json!({ "consumer_seq": deliveries, "stream_seq": offset });
                if time_us.is_some() {
                    position["last_active"] = json!(time_text(time_us));
                }
                position
            });
        let mut answer = json!({
            "stream_name": stream,
            "name": name,
            "created": time_text(Some(info.created_us)),
            "config": with_versions(info.config.to_client_json()),
            "delivered": delivered,
            "ack_floor": ack_floor,
            "num_ack_pending": info.unacknowledged,
            "num_redelivered": info.redelivered,
            "num_pending": info.undelivered,
            "num_waiting": info.waiting_pulls,
            "cluster": self.describe_stream_replicas(stream, info.config.num_replicas.try_into().unwrap_or(0)),
            "ts": self.now(),
        });
        if self.is_bound(&info.config) {
            answer["push_bound"] = json!(true);
        }
        self.describe_pause(&info.config, &mut answer);
        Ok(answer)
    }

    fn is_bound(&self, config: &ConsumerConfig) -> bool {
        let router = self.jetstream.hub.router.lock();
        router.is_bound(&config.deliver_subject, &config.deliver_group)
    }

    fn describe_pause(&self, config: &ConsumerConfig, answer: &mut Value) {
        if let Some(left) = config.pause_left(self.session.now_us()) {
            answer["paused"] = json!(true);
            answer["pause_remaining"] = json!(i64::try_from(left.as_nanos()).unwrap_or(i64::MAX));
        }
    }

    pub(super) async fn list_consumers(&self, stream: &str, is_full: bool) -> ApiResult {
        let opened = self.streams.open_visible(stream)?;
        let ListRequest { offset } = config::parse(self.body)?;
        let names = opened.consumer_names()?;
        page("consumers", &names, offset, is_full, |name| {
            self.consumer_info(stream, name)
        })
        .await
    }
}
