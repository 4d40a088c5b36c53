//! Checks the configuration of a stream and fills in its defaults. The errors and the order of the checks match
//! `nats-server`.

use serde_json::json;
use wiber_protocol::{import::MAX_SEQUENCE, pattern::Pattern, topic_op::Discard};

use super::{CLOCK_METADATA_KEY, Retention, StreamConfig};
use crate::jetstream::{
    config::{
        MAX_CONFIG_BYTES, MAX_CONFIG_DESCRIPTION_BYTES, MIN_DURATION_NS, SECOND_NS, first_overlap, is_name,
        parse_pattern, refuse_correction, refuse_negative_replicas, refuse_unknown, take_unknown,
        transform::Transform,
    },
    error::{ApiError, require, require_with},
};

const INVALID_CONFIG_CODES: (u16, u16) = (500, 10052);
const MAX_SUBJECTS: usize = 256;

fn check(condition: bool, text: &'static str) -> Result<(), ApiError> {
    require(condition, INVALID_CONFIG_CODES, text)
}

impl StreamConfig {
    /// Removes the settings that Wiber does not know or support, and returns their names.
    pub(crate) fn take_unknown(&mut self) -> Vec<String> {
        take_unknown(&mut self.unknown)
    }

    /// Checks a client's configuration for the stream `name`, and fills in the defaults.
    pub fn validate_and_complete(mut self, name: &str) -> Result<Self, ApiError> {
        refuse_unknown(&self.take_unknown(), INVALID_CONFIG_CODES)?;
        if self.name != name {
            return Err(ApiError::OTHER_STREAM);
        }
        require(
            !name.contains(['/', '\\']),
            (400, 10128),
            "Stream name can not contain path separators",
        )?;
        check(
            is_name(name),
            "a stream name has 1 to 249 bytes, without white space, '.', '*', '>' or path separators",
        )?;
        check(
            self.description.len() <= MAX_CONFIG_DESCRIPTION_BYTES,
            "stream description is too long, maximum allowed is 4096",
        )?;
        refuse_negative_replicas(self.num_replicas)?;
        check(
            self.metadata
                .get(CLOCK_METADATA_KEY)
                .is_none_or(|clock| clock == "cluster"),
            "the metadata wiber.clock can only be cluster",
        )?;
        self.metadata
            .retain(|key, _| !matches!(key.as_str(), "_nats.level" | "_nats.req.level" | "_nats.ver"));
        self.fill_limits()?;
        self.check_limits()?;
        self.complete_rollups()?;
        check(
            !self.mirror_direct,
            "stream has no mirror but does have mirror direct",
        )?;
        if self.subjects.is_empty() {
            self.subjects.push(self.name.clone());
        }
        self.check_subjects()?;
        self.complete_mappings()?;
        if self.sealed {
            (self.max_age, self.discard) = (0, Discard::New);
            (self.deny_delete, self.deny_purge, self.allow_rollup_hdrs) = (true, true, false);
        }
        Ok(Self {
            pedantic: false,
            ..self
        })
    }

    fn fill_limits(&mut self) -> Result<(), ApiError> {
        self.num_replicas = self.num_replicas.max(1);
        for (name, limit) in [
            ("max_msgs", &mut self.max_msgs),
            ("max_msgs_per_subject", &mut self.max_msgs_per_subject),
            ("max_bytes", &mut self.max_bytes),
            ("max_msg_size", &mut self.max_msg_size),
            ("max_consumers", &mut self.max_consumers),
        ] {
            refuse_correction(self.pedantic && *limit < -1, &format!("{name} must be set to -1"))?;
            *limit = if *limit > 0 { *limit } else { -1 };
        }
        if self.duplicate_window == 0 {
            let short_age = Some(self.max_age).filter(|age| (MIN_DURATION_NS..120 * SECOND_NS).contains(age));
            refuse_correction(
                self.pedantic && short_age.is_some(),
                "duplicate window cannot be bigger than max age",
            )?;
            self.duplicate_window = short_age.unwrap_or(120 * SECOND_NS);
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), ApiError> {
        let (age, window) = (self.max_age, self.duplicate_window);
        check(age >= 0, "max age can not be negative")?;
        check(age == 0 || age >= MIN_DURATION_NS, "max age needs to be >= 100ms")?;
        check(window >= 0, "duplicates window can not be negative")?;
        check(
            window >= MIN_DURATION_NS,
            "duplicates window needs to be >= 100ms",
        )?;
        check(
            age == 0 || window <= age,
            "duplicates window can not be larger then max age",
        )?;

        check(
            self.first_seq <= MAX_SEQUENCE,
            "Wiber does not support a first_seq over 2^52",
        )?;
        check(
            !(self.deny_purge && self.allow_rollup_hdrs),
            "roll-ups require the purge permission",
        )?;
        if self.discard_new_per_subject {
            check(
                self.discard == Discard::New,
                "discard new per subject requires discard new policy to be set",
            )?;
            check(
                self.max_msgs_per_subject > 0,
                "discard new per subject requires max msgs per subject > 0",
            )?;
        }
        check(
            json!(self).to_string().len() <= MAX_CONFIG_BYTES,
            "a stream's configuration has at most 16 KiB",
        )
    }

    /// Checks the settings for delete markers and schedules. If either feature is on, enables rollups, because both
    /// features replace messages.
    fn complete_rollups(&mut self) -> Result<(), ApiError> {
        let (marker_ttl, may_roll_up) = (
            self.subject_delete_marker_ttl,
            self.allow_rollup_hdrs || !self.pedantic,
        );
        check(marker_ttl >= 0, "subject delete marker TTL must not be negative")?;
        if marker_ttl > 0 {
            check(
                marker_ttl >= SECOND_NS,
                "subject delete marker TTL must be at least 1 second",
            )?;
            check(
                self.allow_msg_ttl || !self.pedantic,
                "subject delete marker cannot be set if message TTLs are disabled",
            )?;
            check(
                may_roll_up,
                "subject delete marker cannot be set if roll-ups are disabled",
            )?;
            self.allow_msg_ttl = true;
        }
        if self.allow_msg_schedules {
            check(
                self.discard == Discard::Old,
                "message scheduling cannot use discard new",
            )?;
            check(
                may_roll_up,
                "message scheduling cannot be set if roll-ups are disabled",
            )?;
        }
        if marker_ttl > 0 || self.allow_msg_schedules {
            (self.allow_rollup_hdrs, self.deny_purge) = (true, false);
        }
        Ok(())
    }

    fn check_subjects(&self) -> Result<(), ApiError> {
        check(
            self.subjects.len() <= MAX_SUBJECTS,
            "a stream has at most 256 subjects",
        )?;
        let subjects = self.patterns();
        check(subjects.len() == self.subjects.len(), "invalid subject")?;
        let is_of_api = |subject: &&Pattern| {
            parse_pattern("$JS.>").is_some_and(|api| subject.overlaps(&api))
                && !subject.as_str().starts_with("$JS.EVENT.")
        };
        if let Some(subject) = subjects.iter().find(is_of_api) {
            check(
                !self.no_ack,
                "Wiber does not support subjects that overlap with $JS.>, other than $JS.EVENT.>",
            )?;
            check(
                subject.as_str() != ">",
                "capturing all subjects requires no-ack to be true",
            )?;
            return check(
                false,
                "subjects that overlap with jetstream api require no-ack to be true",
            );
        }
        first_overlap(&subjects).map_or(Ok(()), |(first, second)| {
            require_with(
                false,
                INVALID_CONFIG_CODES,
                format_args!(r#"subject "{first}" overlaps with "{second}""#),
            )
        })
    }

    fn complete_mappings(&mut self) -> Result<(), ApiError> {
        let subjects = self.patterns();
        if let Some(of) = &self.subject_transform {
            let has_source = of.src.is_empty() || parse_pattern(&of.src).is_some();
            require_with(
                has_source,
                (400, 10155),
                format_args!("stream transform source: invalid subject {}", of.src),
            )?;
            if !of.dest.is_empty() {
                Transform::new(&of.src, &of.dest)
                    .map_err(|reason| ApiError::new(400, 10156, format!("stream transform: {reason}")))?;
            }
        }
        let Some(republish) = &mut self.republish else {
            return Ok(());
        };
        refuse_correction(
            self.pedantic && republish.src.is_empty(),
            "republish source can not be empty",
        )?;
        if republish.src.is_empty() {
            republish.src.push('>');
        }
        if let Some(of) = self
            .subject_transform
            .as_ref()
            .filter(|of| [&republish.src, &republish.dest] == [">", ">"] && self.subjects == [&*of.src])
        {
            (republish.src, republish.dest) = (of.dest.clone(), of.dest.clone());
        }
        let (source, destination) = (&republish.src, &republish.dest);
        let transform = Transform::new(source, destination);
        let results = transform
            .as_ref()
            .ok()
            .map(Transform::output_pattern)
            .or_else(|| parse_pattern(destination));
        check(
            !results.is_some_and(|results| subjects.iter().any(|subject| subject.overlaps(&results))),
            "stream configuration for republish destination forms a cycle",
        )?;
        require_with(
            transform.is_ok() || destination.is_empty(),
            INVALID_CONFIG_CODES,
            format_args!(
                "stream configuration for republish with transform from '{source}' to '{destination}' not valid"
            ),
        )
    }

    /// Checks that an update from `old` to this configuration is allowed.
    pub fn check_update(&self, old: &Self) -> Result<(), ApiError> {
        let forbidden = [
            (self.storage != old.storage, "change storage type"),
            (
                (self.retention == Retention::WorkQueue) != (old.retention == Retention::WorkQueue),
                "change retention policy to/from workqueue",
            ),
            (old.sealed && !self.sealed, "unseal a sealed stream"),
            (
                old.deny_delete && !self.deny_delete,
                "cancel deny message deletes",
            ),
            (old.deny_purge && !self.deny_purge, "cancel deny purge"),
        ];
        for (is_changed, what) in forbidden {
            require_with(
                !is_changed,
                INVALID_CONFIG_CODES,
                format_args!("stream configuration update can not {what}"),
            )?;
        }
        check(
            self.allow_msg_ttl || !old.allow_msg_ttl,
            "message TTL status can not be disabled",
        )?;
        check(
            self.allow_msg_schedules || !old.allow_msg_schedules,
            "message schedules can not be disabled",
        )
    }
}
