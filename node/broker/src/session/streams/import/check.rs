//! Finds all obstacles to importing a stream before anything is copied.

use wiber_state::Key;

use super::{Import, ManagedStream, Stream};
use crate::jetstream::{
    config::{self, ConsumerConfig, StreamConfig},
    error::ApiError,
};

impl Import<'_> {
    /// Checks whether an existing stream or topic with the same name blocks the import. If so, returns the reason.
    pub(super) fn name_conflict(&self) -> Option<String> {
        let Stream { replica, name, .. } = self.stream;
        let state = replica.state();
        let (topic, stream) = (state.topics.existing(name)?, state.streams.get(name));
        let deletes = state.streams.deletes_consumed(name);
        let mut consumers = state.consumers.of_topic(Key::nats(name, ""));
        let used = consumers.find(|(_, consumer)| {
            consumer.nats.delivered_us.is_some()
                && (deletes
                    || !ConsumerConfig::from_definition(&consumer.definition)
                        .durable_name
                        .is_empty())
        });
        let reason = match (state.streams.import_state(name), used) {
            (None, _) if topic.records() > 0 || stream.is_some_and(|stream| stream.last_us.is_some()) => {
                "clients have stored messages under this name in Wiber".to_owned()
            }
            (Some(_), _) if stream.is_some_and(|stream| stream.created_us != self.created_us) => {
                "Wiber has a copy of another stream with this name".to_owned()
            }
            (_, Some((key, _))) => format!("its consumer {} has begun to deliver in Wiber", key.name),
            _ => return None,
        };
        Some(format!(
            "{reason}, so the import does not touch it. Only if you need nothing that Wiber has there, run `wiber topics delete {name}` and repeat"
        ))
    }

    /// Checks whether the stream and its consumers can be imported. Returns one error message for each obstacle or
    /// refused setting.
    pub(super) fn check(&self, config: &str, consumers: &[String]) -> Vec<String> {
        let Stream {
            session,
            replica,
            name,
        } = self.stream;
        let mut found = Vec::from_iter(self.name_conflict());
        let checked = config::parse(config.as_bytes()).and_then(|mut config: StreamConfig| {
            found.extend(config.take_unknown().iter().map(|setting| unsupported(setting)));
            let (nodes, replicas) = (replica.other_members().len() + 1, config.num_replicas);
            if usize::try_from(replicas).is_ok_and(|replicas| replicas > nodes) {
                found.push(format!(
                    "num_replicas is {replicas}, but the cluster has only {nodes}"
                ));
            }
            // `num_replicas` was checked above. Set it to 1 for `complete_and_check_config`, so that this call
            // validates the other settings instead of failing on `num_replicas`. Restore the imported value afterwards,
            // because each consumer's `num_replicas` is compared with it.
            config.num_replicas = 1;
            let mut config = ManagedStream(self.stream).complete_and_check_config(config)?;
            config.num_replicas = replicas.max(1);
            Ok(config)
        });
        let stream = match checked {
            Ok(stream) => stream,
            Err(error) => {
                found.push(error.description.into());
                StreamConfig::default()
            }
        };
        for other in session.broker.routes().all().filter(|other| *other.name != *name) {
            let own = stream
                .subjects
                .iter()
                .filter_map(|subject| config::parse_pattern(subject));
            let mut shared = own.filter(|own| other.subjects.iter().any(|theirs| theirs.overlaps(own)));
            found.extend(
                shared
                    .next()
                    .map(|subject| format!("another stream in Wiber stores {subject}")),
            );
        }
        for config in consumers {
            let mut consumer = match config::parse::<ConsumerConfig>(config.as_bytes()) {
                Ok(consumer) => consumer,
                Err(error) => {
                    found.push(format!("a consumer: {}", error.description));
                    continue;
                }
            };
            let (durable, unknown) = (consumer.durable_name.clone(), consumer.take_unknown());
            let refusal = (!stream.name.is_empty())
                .then(|| self.complete_consumer_config(consumer, &stream).err())
                .flatten();
            let reasons = unknown.iter().map(|setting| unsupported(setting));
            let reasons = reasons.chain(refusal.map(|error| error.description.into()));
            found.extend(reasons.map(|reason| format!("consumer {durable}: {reason}")));
        }
        found
    }

    /// Completes and checks an imported consumer's configuration, as if a client had sent it.
    pub(super) fn complete_consumer_config(
        &self,
        mut config: ConsumerConfig,
        stream: &StreamConfig,
    ) -> Result<ConsumerConfig, ApiError> {
        config.name.clone_from(&config.durable_name);
        let config = config.validate_and_complete(stream, false)?;
        config.check_work_queue(stream)?;
        if config.is_push() {
            self.stream.session.check_destination(&config.deliver_subject)?;
        }
        Ok(config)
    }
}

fn unsupported(setting: &str) -> String {
    format!("Wiber does not support {setting}")
}
