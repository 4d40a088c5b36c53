//! The operations through which clients change streams and consumers. Each writes an audit line, unless it changes
//! nothing or concerns a temporary consumer. The unaudited methods that they wrap are private to the parent module, so
//! that callers cannot bypass the audit.

use std::time::Duration;

use serde_json::Value;
use wiber_telemetry::audit::{Entry, Outcome, format_fields};

use super::{CreateOrUpdate, PurgeRequest, StreamInfo, Streams, consumers::ManagedConsumer};
use crate::jetstream::{
    config::{ConsumerConfig, StreamConfig},
    error::ApiError,
    times::Time,
};

/// A consumer counts as temporary if it has no durable name and its inactivity timeout is at most this long. NATS
/// libraries create such a consumer for every watch of a key-value bucket.
const TEMPORARY_MAX_INACTIVITY: Duration = Duration::from_hours(1);

fn is_temporary(config: &ConsumerConfig) -> bool {
    config.durable_name.is_empty()
        && config
            .inactivity_timeout()
            .is_none_or(|time| time <= TEMPORARY_MAX_INACTIVITY)
}

impl Streams {
    /// Creates a stream, unless it exists with this configuration.
    pub async fn create_stream(&self, name: &str, config: StreamConfig) -> Result<StreamInfo, ApiError> {
        let mut entry = self.session.audit("create stream", name);
        entry.describe(&list_changed_settings(
            &StreamConfig::default().to_client_json(),
            &config.to_client_json(),
        ));
        if self.open_unchecked(name).config().is_ok() {
            entry.mark_routine();
        }
        end_audit(
            entry,
            async { self.open_managed(name)?.create(config).await }.await,
        )
    }

    pub async fn update_stream(&self, name: &str, config: StreamConfig) -> Result<StreamInfo, ApiError> {
        let (mut entry, before) = (
            self.session.audit("update stream", name),
            self.open_unchecked(name).config(),
        );
        let result = async { self.open_managed(name)?.update(config).await }.await;
        if let (Ok((before, _)), Ok(info)) = (before, &result) {
            describe_change(
                &mut entry,
                &before.to_client_json(),
                &info.config.to_client_json(),
            );
        }
        end_audit(entry, result)
    }

    pub async fn delete_stream(&self, name: &str) -> Result<(), ApiError> {
        let entry = self.session.audit("delete stream", name);
        end_audit(entry, async { self.open_managed(name)?.delete().await }.await)
    }

    pub async fn delete_message(&self, name: &str, offset: u64) -> Result<(), ApiError> {
        let mut entry = self.session.audit("delete message", name);
        entry.describe(&format!("seq={offset}"));
        end_audit(
            entry,
            async { self.open_managed(name)?.delete_message(offset).await }.await,
        )
    }

    /// Purges the stream `name`, and returns the number of deleted messages.
    pub async fn purge(&self, name: &str, request: PurgeRequest) -> Result<u64, ApiError> {
        let mut entry = self.session.audit("purge stream", name);
        let parts = [
            (request.seq > 0).then(|| format!("seq={}", request.seq)),
            (request.keep > 0).then(|| format!("keep={}", request.keep)),
            (!request.filter.is_empty()).then(|| "filter=…".to_owned()),
        ];
        entry.describe(&parts.into_iter().flatten().collect::<Vec<_>>().join(" "));
        let result = async { self.open_managed(name)?.purge(request).await }.await;
        entry.end(audit_outcome(result.as_ref().map(|purged| Some(*purged))));
        result
    }

    /// Creates or changes the consumer named `config.name`. Without a name, creates a consumer with a random name.
    /// Returns the consumer's name. `is_bound` says whether a push consumer has a subscriber.
    pub async fn define_consumer(
        &self,
        stream: &str,
        config: ConsumerConfig,
        action: CreateOrUpdate,
        is_pedantic: bool,
        is_bound: impl FnOnce(&ConsumerConfig) -> bool,
    ) -> Result<String, ApiError> {
        let opened = self.open_unchecked(stream);
        let config_of = |name: &str| opened.consumer_config(name).ok().map(|(config, _)| config);
        let before = config_of(&config.name);
        let entry = (!(is_temporary(&config) && before.as_ref().is_none_or(is_temporary))).then(|| {
            let verb = if before.is_some() {
                "update consumer"
            } else {
                "create consumer"
            };
            self.session.audit(verb, &format!("{stream} {}", config.name))
        });
        let result = opened
            .define_consumer(config, action, is_pedantic, is_bound)
            .await;
        let Some(mut entry) = entry else { return result };
        if let Some(after) = result.as_deref().ok().and_then(config_of) {
            describe_change(
                &mut entry,
                &before.unwrap_or_default().to_client_json(),
                &after.to_client_json(),
            );
        }
        end_audit(entry, result)
    }

    pub async fn delete_consumer(&self, stream: &str, name: &str) -> Result<(), ApiError> {
        let (entry, consumer) = self.open_consumer("delete consumer", stream, name)?;
        end_audit(entry, consumer.delete().await)
    }

    /// Pauses a consumer until the time `until`, or resumes it if `until` is `None`. Returns the new configuration.
    pub async fn pause_consumer(
        &self,
        stream: &str,
        name: &str,
        until: Option<Time>,
    ) -> Result<ConsumerConfig, ApiError> {
        let (mut entry, consumer) = self.open_consumer("pause consumer", stream, name)?;
        entry.describe(&format_fields([("until", &serde_json::json!(until))]));
        end_audit(entry, consumer.pause(until).await)
    }

    /// Restarts a consumer at `sequence`, or at its first unacknowledged message if `sequence` is `None`. Returns the
    /// sequence at which the consumer restarts.
    pub async fn reset_consumer(
        &self,
        stream: &str,
        name: &str,
        sequence: Option<u64>,
    ) -> Result<u64, ApiError> {
        let (mut entry, consumer) = self.open_consumer("reset consumer", stream, name)?;
        let result = consumer.reset(sequence).await;
        if let Some(sequence) = result.as_ref().ok().copied().or(sequence) {
            entry.describe(&format!("seq={sequence}"));
        }
        end_audit(entry, result)
    }

    fn open_consumer<'a>(
        &'a self,
        action: &'static str,
        stream: &'a str,
        name: &'a str,
    ) -> Result<(Entry, ManagedConsumer<'a>), ApiError> {
        let mut entry = self.session.audit(action, &format!("{stream} {name}"));
        let visible = self.open_visible(stream).map_err(ApiError::from);
        match visible.and_then(|stream| stream.managed_consumer(name)) {
            Ok(consumer) => {
                if is_temporary(&consumer.config) {
                    entry.mark_routine();
                }
                Ok((entry, consumer))
            }
            // Write no audit line if the consumer does not exist. Libraries routinely delete temporary consumers that
            // have already expired.
            Err(error) if error.code == 404 => {
                entry.end(Outcome::Void);
                Err(error)
            }
            Err(error) => end_audit(entry, Err(error)),
        }
    }
}

fn end_audit<T>(entry: Entry, result: Result<T, ApiError>) -> Result<T, ApiError> {
    entry.end(audit_outcome(result.as_ref().map(|_| None)));
    result
}

fn audit_outcome(result: Result<Option<u64>, &ApiError>) -> Outcome {
    match result {
        Ok(messages) => Outcome::Done(messages),
        // Write no audit line for this attempt. The port retries a request that fails with `OUTDATED`, and the retry
        // writes its own line.
        Err(error) if *error == ApiError::OUTDATED => Outcome::Void,
        // Audit the outcome as unknown, not as refused, because the change might have been committed. For example, this
        // error occurs if the node loses its leader after the commit.
        Err(error) if error.err_code == ApiError::UNKNOWN_RESULT.err_code => Outcome::Unknown,
        Err(error) => Outcome::refused(&error.description),
    }
}

fn describe_change(entry: &mut Entry, before: &Value, after: &Value) {
    entry.describe(&list_changed_settings(before, after));
    if before == after {
        entry.mark_routine();
    }
}

/// Lists the new values of the settings that differ between two configurations.
fn list_changed_settings(before: &Value, after: &Value) -> String {
    let keys = [after, before].map(|config| config.as_object().into_iter().flatten());
    let [kept, old] = keys.map(|entries| entries.map(|(name, _)| name.as_str()));
    let names = kept.chain(old.filter(|name| after.get(name).is_none()));
    format_fields(
        names
            .filter(|name| before[name] != after[name])
            .map(|name| (name, &after[name])),
    )
}
