//! Creates, changes, purges and deletes streams.

use serde::Deserialize;
use wiber_protocol::stream_op::StreamOp;

use super::{Stream, StreamInfo};
use crate::{
    jetstream::{
        config::{self, StreamConfig},
        error::{ApiError, require},
        headers,
    },
    rights::{SubjectUse, TopicRight},
};

/// A handle for a stream name. The user has the right `manage` for this name. The stream need not exist.
pub(super) struct ManagedStream<'a>(pub(super) Stream<'a>);

/// Selects the messages that a purge deletes. A field that is 0 or empty counts as not set.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PurgeRequest {
    /// Deletes only the messages below this sequence number.
    pub seq: u64,
    pub filter: String,
    /// The number of newest messages that stay.
    pub keep: u64,
}

impl ManagedStream<'_> {
    /// Creates the stream, unless it exists with this configuration.
    pub(super) async fn create(&self, config: StreamConfig) -> Result<StreamInfo, ApiError> {
        let (Stream { replica, name, .. }, config) = (self.0, self.complete_and_check_config(config)?);
        require(
            !config.sealed,
            (500, 10052),
            "stream configuration for create can not be sealed",
        )?;
        if let Ok((mut old, _)) = self.0.config() {
            // Earlier releases created streams without `allow_msg_ttl`. For such a stream, ignore that setting when
            // comparing the old and the new configuration.
            if (replica.state().topics.get(name)).is_some_and(|topic| !topic.ages_by_cluster_time()) {
                old.allow_msg_ttl = config.allow_msg_ttl;
            }
            let text = "stream name already in use with a different configuration";
            require(old == config, (400, 10058), text)?;
        } else {
            self.0.change(config.define_op(0)).await?;
        }
        self.0.info().await
    }

    pub(super) async fn update(&self, config: StreamConfig) -> Result<StreamInfo, ApiError> {
        let (stream, config) = (&self.0, self.complete_and_check_config(config)?);
        let (old, revision) = stream.config()?;
        stream.require_manage(None)?;
        // An update needs the right to read all of the stream's current subjects. Otherwise a user could remove the
        // forbidden subjects from the stream, and then read all its stored messages, including the forbidden ones.
        let read = SubjectUse::read(stream.name, None);
        stream
            .session
            .rights
            .check_subjects(read, &stream.replica.state().streams)?;
        config.check_update(&old)?;
        stream.change(config.define_op(revision)).await?;
        stream.info().await
    }

    /// Fills in the defaults of a configuration. Fails if the user lacks a right that the configuration needs, or if
    /// the cluster has fewer nodes than `num_replicas`.
    pub(super) fn complete_and_check_config(&self, config: StreamConfig) -> Result<StreamConfig, ApiError> {
        let (session, rights) = (self.0.session, &self.0.session.rights);
        let config = config.validate_and_complete(self.0.name)?;
        if let Some(results) = config.republisher().map(|transform| transform.output_pattern()) {
            self.0.require(TopicRight::Subscribe)?;
            rights.check_topic(TopicRight::Publish, results.as_str())?;
            for other in session.broker.routes().all() {
                if other.subjects.iter().any(|subject| subject.overlaps(&results)) {
                    rights.check_topic(TopicRight::Publish, &other.name)?;
                }
            }
        }
        // Require the right to subscribe to each of the stream's subjects. Otherwise the user could create a stream to
        // collect messages that the user is not allowed to read.
        for subject in &config.subjects {
            rights.check_topic(TopicRight::Subscribe, subject)?;
        }
        let nodes = self.0.replica.other_members().len() as u64 + 1;
        let (numbers, text) = match config.num_replicas.unsigned_abs() {
            replicas if replicas <= nodes => return Ok(config),
            6.. => ((500, 10052), "maximum replicas is 5"),
            _ if nodes == 1 => ((500, 10074), "replicas > 1 not supported in non-clustered mode"),
            _ => (
                (400, 10005),
                "no suitable peers for placement: the cluster has fewer nodes than num_replicas",
            ),
        };
        Err(ApiError::new(numbers.0, numbers.1, text))
    }

    pub(super) async fn delete(&self) -> Result<(), ApiError> {
        self.0.require_manage(None)?;
        self.0.config()?;
        self.0.change(StreamOp::Delete).await?;
        self.0.session.broker.review_consumers(self.0.replica).await;
        Ok(())
    }

    fn unsealed_config(&self) -> Result<StreamConfig, ApiError> {
        let (config, _) = self.0.config()?;
        Some(config)
            .filter(|config| !config.sealed)
            .ok_or(ApiError::SEALED)
    }

    pub(super) async fn delete_message(&self, offset: u64) -> Result<(), ApiError> {
        let (stream, config) = (&self.0, self.unsealed_config()?);
        require(!config.deny_delete, (500, 10057), "message delete not permitted")?;
        if let Err(limited) = stream.require_manage(None) {
            let record = stream
                .replica
                .read_offset(stream.name, offset)
                .await?
                .ok_or(limited)?;
            stream.require_manage(Some(&headers::subject_of(&record)))?;
        }
        match stream.change(StreamOp::DeleteMessage { offset }).await {
            Err(error) if error == ApiError::NO_SEQUENCE => Err(match offset {
                0 => ApiError::new(500, 10057, "no message found"),
                _ if offset > stream.replica.state().topics.high_watermark(stream.name) => {
                    ApiError::new(500, 10057, "stream store EOF")
                }
                _ => ApiError::new(400, 10043, format!("sequence {offset} not found")),
            }),
            deleted => deleted.map(drop),
        }
    }

    /// Purges the stream, and returns the number of deleted messages.
    pub(super) async fn purge(
        &self,
        PurgeRequest { seq, filter, keep }: PurgeRequest,
    ) -> Result<u64, ApiError> {
        require(
            !self.unsealed_config()?.deny_purge,
            (500, 10110),
            "stream purge not permitted",
        )?;
        let subjects = Some(filter.as_str()).filter(|filter| !filter.is_empty());
        self.0.require_manage(subjects)?;
        let filter = subjects.map(|filter| config::parse_pattern(filter).ok_or(ApiError::BAD_REQUEST));
        let op = StreamOp::Purge {
            filter: filter.transpose()?.filter(|filter| filter.as_str() != ">"),
            before: if seq == 0 { u64::MAX } else { seq },
            keep,
        };
        self.0.change(op).await
    }
}
