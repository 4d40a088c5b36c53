//! Creates, changes, describes and lists streams.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use wiber_broker::rights::{SubjectUse, TopicRight};
use wiber_protocol::stream_op::StreamOp;
use wiber_state::{Selector, Table, Topic};

use super::{Answered, Api, page, page_size};
use crate::nats::jetstream::{
    config::{self, StreamConfig},
    error::{ApiError, require},
    time_text,
};

/// Maximum number of subjects, and of sequences that are searched for gaps, in one description.
const DETAILS: usize = 100_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InfoRequest {
    subjects_filter: String,
    deleted_details: bool,
    offset: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    subject: String,
    offset: usize,
}

impl Api<'_> {
    /// Returns the configuration and the revision of a stream.
    pub(super) fn stream_config(&self, name: &str) -> Result<(StreamConfig, u64), ApiError> {
        let state = self.replica.state();
        let (stream, topic) = state.stream(name).ok_or(ApiError::NO_STREAM)?;
        let settings = topic.settings().cloned().unwrap_or_default();
        Ok((
            StreamConfig::stored(&stream.definition).with_settings(&settings),
            stream.revision,
        ))
    }

    /// Returns the configuration in the request, if the client may give it to the stream.
    fn requested_config(&self, name: &str) -> Result<StreamConfig, ApiError> {
        self.require(TopicRight::Manage, name)?;
        let config = config::parse::<StreamConfig>(self.body)?.complete(name)?;

        if let Some(results) = config.republisher().map(|transform| transform.results()) {
            self.require(TopicRight::Subscribe, name)?;
            self.require(TopicRight::Publish, results.as_str())?;
            let routes = self.jetstream.routes();
            let mut reached = routes
                .all()
                .filter(|other| other.subjects.iter().any(|subject| subject.overlaps(&results)));
            reached.try_for_each(|other| self.require(TopicRight::Publish, &other.name))?;
        }
        // Otherwise a stream could collect messages that its creator must not read.
        config
            .subjects
            .iter()
            .try_for_each(|subject| self.require(TopicRight::Subscribe, subject))?;
        let has_nodes = config.num_replicas.unsigned_abs() <= self.replica.other_members().len() as u64 + 1;
        require(
            has_nodes || config.num_replicas <= 5,
            (500, 10052),
            "maximum replicas is 5",
        )?;
        require(
            has_nodes || !self.replica.other_members().is_empty(),
            (500, 10074),
            "replicas > 1 not supported in non-clustered mode",
        )?;
        require(
            has_nodes,
            (400, 10005),
            "no suitable peers for placement: the cluster has fewer nodes than num_replicas",
        )?;
        Ok(config)
    }

    pub(super) async fn create_stream(&self, name: &str) -> Answered {
        let mut config = self.requested_config(name)?;
        // nats.py asks for this in every bucket, which must not end an upgraded cluster's way back.
        if self.replica.keeps_older_format() && name.starts_with("KV_") {
            config.allow_msg_ttl = config.marker_seconds().is_some();
        }
        require(
            !config.sealed,
            (500, 10052),
            "stream configuration for create can not be sealed",
        )?;
        if let Ok((mut old, _)) = self.stream_config(name) {
            // Earlier releases have left this setting out.
            if self
                .replica
                .state()
                .topics
                .get(name)
                .is_some_and(|topic| !topic.ages_by_cluster_time())
            {
                old.allow_msg_ttl = config.allow_msg_ttl;
            }
            require(
                old == config,
                (400, 10058),
                "stream name already in use with a different configuration",
            )?;
        } else {
            self.change(name, config.define(0, self.replica.can_use_format(3)))
                .await?;
        }
        let mut info = self.stream_info(name).await?;
        // `nats-server` also sets `did_create` for a stream that existed.
        info["did_create"] = json!(true);
        Ok(info)
    }

    pub(super) async fn update_stream(&self, name: &str) -> Answered {
        let config = self.requested_config(name)?;
        let (old, revision) = self.stream_config(name)?;
        self.require_subjects(SubjectUse::manage(name, None))?;
        // Otherwise a limited reader could narrow the stream to its own subjects, and then read all stored messages.
        self.require_subjects(SubjectUse::read(name, None))?;
        config.check_update(&old)?;
        self.change(name, config.define(revision, false)).await?;
        self.stream_info(name).await
    }

    pub(super) async fn delete_stream(&self, name: &str) -> Answered {
        self.require(TopicRight::Manage, name)?;
        self.require_subjects(SubjectUse::manage(name, None))?;
        self.stream_config(name)?;
        self.change(name, StreamOp::Delete).await?;
        self.jetstream.broker.review_consumers(&self.replica).await;
        Ok(json!({ "success": true }))
    }

    pub(super) async fn stream_info(&self, name: &str) -> Answered {
        let (config, _) = self.stream_config(name)?;
        let local_consumers = self.jetstream.broker.consumers().local_names(name).len();
        let (mut info, first) = {
            let state = self.replica.state();
            let (stream, topic) = state.stream(name).ok_or(ApiError::NO_STREAM)?;
            let mut facts = facts(topic);
            facts["last_ts"] = json!(time_text(stream.last_us));
            facts["consumer_count"] = json!(state.consumers.count_in(name) + local_consumers);
            let created = time_text(Some(stream.created_us));
            (
                json!({ "config": config.shown(), "created": created, "state": facts, "ts": self.now() }),
                topic.next_stored(0),
            )
        };
        let first = self
            .replica
            .read_offsets(name, first.into_iter().collect())
            .await?;
        if !self.replica.other_members().is_empty() {
            info["cluster"] = self.cluster();
        }
        info["state"]["first_ts"] = json!(time_text(first.values().next().map(|record| record.corrected_us)));
        Ok(info)
    }

    pub(super) async fn stream_details(&self, name: &str) -> Answered {
        self.visible(name)?;
        let request: InfoRequest = config::parse(self.body)?;
        let mut info = self.stream_info(name).await?;
        let (mut total, mut subjects) = (0, Map::new());
        let filter = config::pattern(&request.subjects_filter);
        if let Some(filter) = &filter {
            // Subjects are keys, which are part of the records.
            self.require(TopicRight::Subscribe, name)?;
            self.require_subjects(SubjectUse::read(name, Some(filter.as_str())))?;
            let listed = self.replica.visit_subjects(
                Selector::of(name, std::slice::from_ref(filter)),
                |subject, versions| {
                    if total >= request.offset && subjects.len() < DETAILS {
                        subjects.insert(subject.to_string(), json!(versions.count()));
                    }
                    total += 1;
                },
            );
            listed.await;
        }
        if !subjects.is_empty() {
            info["state"]["subjects"] = subjects.into();
        }
        if request.deleted_details && info["state"]["num_deleted"].is_number() {
            info["state"]["deleted"] = json!(self.replica.state().topics.get(name).map(deleted));
        }
        info["cluster"] = self.cluster();
        info["total"] = json!(total);
        info["offset"] = json!(if total > 0 { request.offset } else { 0 });
        info["limit"] = json!(if total > 0 { DETAILS } else { 0 });

        Ok(info)
    }

    pub(super) async fn list_streams(&self, is_full: bool) -> Answered {
        let request: ListRequest = config::parse(self.body)?;
        let wanted = config::pattern(&request.subject);
        let names: Vec<Arc<str>> = {
            let state = self.replica.state();
            let listed = state.streams.iter().filter(|(name, stream)| {
                let mut subjects = stream.definition.subjects.iter();
                let overlaps = wanted
                    .as_ref()
                    .is_some_and(|wanted| subjects.any(|subject| subject.overlaps(wanted)));
                self.rights.lists(name) && (overlaps || request.subject.is_empty())
            });
            listed.map(|(name, _)| name.clone()).collect()
        };
        let mut items = Vec::new();
        for name in names.iter().skip(request.offset).take(page_size(is_full)) {
            match if is_full {
                self.stream_info(name).await
            } else {
                Ok(json!(**name))
            } {
                Err(error) if error == ApiError::NO_STREAM => {}
                item => items.push(item?),
            }
        }
        Ok(page(names.len(), request.offset, is_full, "streams", &items))
    }
}

/// Returns the fields of a stream's `state` that its topic knows.
fn facts(topic: &Topic) -> Value {
    let (last, messages) = (topic.high_watermark, topic.records());
    let first = topic.next_stored(0).unwrap_or(last + u64::from(last > 0));
    let mut facts =
        json!({ "messages": messages, "bytes": topic.bytes(), "first_seq": first, "last_seq": last });
    let gaps = if messages > 0 {
        last + 1 - first - messages
    } else {
        0
    };
    for (name, count) in [
        ("num_subjects", topic.table().map_or(0, Table::key_count)),
        ("num_deleted", gaps),
    ] {
        if count > 0 {
            facts[name] = json!(count);
        }
    }
    facts
}

/// Returns the deleted ones among the first [`DETAILS`] sequences.
fn deleted(topic: &Topic) -> Vec<u64> {
    let sequences = topic
        .next_stored(0)
        .into_iter()
        .flat_map(|first| first..=topic.high_watermark);
    sequences
        .take(DETAILS)
        .filter(|offset| topic.next_stored(*offset) != Some(*offset))
        .collect()
}
