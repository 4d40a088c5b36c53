//! Pauses and resets consumers.

use serde::Deserialize;
use serde_json::json;
use wiber_protocol::stream_op::{ConsumerOp, StreamOp};

use super::{Answered, Api};
use crate::nats::jetstream::{
    config::{self, DeliverPolicy},
    error::require,
    time_text,
    times::Time,
};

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

impl Api<'_> {
    /// Pauses a consumer until a time. Without a time, ends the pause.
    pub(super) async fn pause(&self, stream: &str, name: &str) -> Answered {
        let PauseRequest { pause_until } = config::parse(self.body)?;
        let (mut config, revision) = self.managed_consumer(stream, name)?;
        config.pause_until = pause_until.filter(Time::is_set);
        self.redefine(stream, name, config.definition(self.jetstream.now_us()), revision)
            .await?;
        let mut answer = json!({ "paused": false, "pause_until": config.pause_until.clone().map_or_else(|| time_text(None), String::from) });
        self.describe_pause(&config, &mut answer);
        Ok(answer)
    }

    /// Makes a consumer begin again at a sequence, or else at its first unacknowledged message.
    pub(super) async fn reset(&self, stream: &str, name: &str) -> Answered {
        let (config, replaces) = self.managed_consumer(stream, name)?;
        let ResetRequest { seq } = config::parse(self.body)?;
        if let Some(seq) = seq {
            let (is_allowed, text) = match (config.deliver_policy, config.start_us()) {
                (DeliverPolicy::All | DeliverPolicy::ByStartSequence, _) => {
                    (seq >= config.opt_start_seq, "invalid reset: below start seq")
                }
                (_, Some(us)) => (
                    seq >= self.replica.first_since(stream, us).await?,
                    "invalid reset: below start time",
                ),
                _ => (false, "invalid reset: not allowed"),
            };
            require(is_allowed, (400, 10204), text)?;
        }
        let floor = self.with_consumer(stream, name, |consumer| consumer.ack_floor.1)?;
        let offset = seq.unwrap_or(floor + 1).min(u64::MAX / 2);
        match self.jetstream.broker.consumers().local(stream, name) {
            Some(local) => local.change_local(|consumer| consumer.reset(consumer.revision + 1, offset)),
            None => {
                _ = self
                    .change(
                        stream,
                        StreamOp::Consumer(name.to_owned(), ConsumerOp::Reset { offset, replaces }),
                    )
                    .await?;
            }
        }
        let mut info = self.consumer_info(stream, name).await?;
        info["reset_seq"] = json!(offset);
        Ok(info)
    }
}
