//! Copies a message with its versions into a job, so that the evidence outlives the message's deletion.

use serde::Serialize;
use wiber_protocol::{
    chat::{
        calls::{Declined, Report, Reported},
        data::Data,
        message::{Envelope, Event},
        rooms::Right,
    },
    job::JobOptions,
    job_op::{HEADER_CONTENT_TYPE, JobOutcome},
    line::{PublishCommand, PublishOptions},
    rpc::PublishOutcome,
};
use wiber_state::Committed;

use super::{
    CallError, Calls, hidden::outcomes_of, messages::escaped_bytes, rooms::refusal, summaries::cost_of,
};
use crate::{
    delivery::results_topic::JSON_CONTENT_TYPE, platform::pauses::yield_if_slice_used, replica::Replica,
    session::AccessError,
};

const JOB_NAME: &str = "report";
/// A report has the first version and this many edits, the newest ones.
const MAX_EDITS: usize = 999;
/// Once a report has read this much of its edits, it leaves the older ones out.
const MAX_READ_BYTES: usize = 16 << 20;
/// The most that the names and the reason take as JSON.
const HEAD_BYTES: usize = 10 << 10;
/// The size of a version in JSON without its data.
const VERSION_BYTES: usize = 64;

#[derive(Serialize)]
struct Job<'a> {
    channel: &'a str,
    offset: u64,
    /// Who has sent the message.
    user: Option<&'a str>,
    reporter: &'a str,
    reason: &'a str,
    /// Oldest first.
    versions: Vec<Version>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    versions_missing: bool,
}

#[derive(Serialize)]
struct Version {
    time: i64,
    data: Data,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    /// Whether `data` is only the beginning of the version, as a text.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    cut: bool,
}

/// Shares a job's size among the versions. Each gets at least an equal share of one half, and the first ones may use up
/// the other half.
struct Space {
    share_bytes: usize,
    spare_bytes: usize,
}

impl Space {
    fn new(job_bytes: usize, versions: usize) -> Self {
        let half = job_bytes.saturating_sub(HEAD_BYTES + versions * VERSION_BYTES) / 2;
        Self {
            share_bytes: half / versions,
            spare_bytes: half,
        }
    }

    fn take(&mut self, stored: &Committed) -> Version {
        let mut data = Envelope::from(&stored.record).data();
        let max_bytes = self.share_bytes + self.spare_bytes;
        let bytes = data.to_json().len();
        let cut = bytes > max_bytes;
        if cut {
            let mut taken = 0;
            let fits = |character: &char| {
                taken += escaped_bytes(character.encode_utf8(&mut [0; 4]).as_bytes());
                taken <= max_bytes
            };
            data = Data::Text(
                String::from_utf8_lossy(data.as_bytes())
                    .chars()
                    .take_while(fits)
                    .collect(),
            );
        }
        self.spare_bytes = self.spare_bytes.min(max_bytes.saturating_sub(bytes));
        Version {
            time: stored.record.corrected_us / 1_000,
            encoding: data.encoding(),
            data,
            cut,
        }
    }
}

impl Calls {
    pub(super) async fn report(&self, asked: &Report, cost: &mut u64) -> Result<Reported, CallError> {
        let name = &*asked.channel;
        let (replica, extent) = self.current_extent(name, &asked.caller, Right::Subscribe).await?;
        if !asked.epoch.is_empty() && !extent.has_epoch(&replica, &asked.epoch).await? {
            return Err(Declined::LostPosition.into());
        }
        let is_visible = (extent.log_start_offset..=extent.high_watermark).contains(&asked.offset);
        if !is_visible || !replica.state.read().is_chat(name) {
            return Err(Declined::NoSuchMessage.into());
        } else if !replica.state.read().is_queue(&asked.queue) {
            return Err(Declined::NoQueue.into());
        }
        let turn = self.turn_to_search(&asked.caller.person).await?;
        let (body, newest) = self.evidence(&replica, asked, cost).await?;
        drop(turn);
        let key = format!("{} {name} {newest} {}", extent.epoch, asked.caller.person);
        let mut options = JobOptions::default();
        options.name = Some(JOB_NAME.to_owned());
        options.unique = Some(blake3::hash(key.as_bytes()).to_hex()[..32].to_owned());
        let bytes = body.len() as u64;
        let command = PublishCommand {
            topic: &asked.queue,
            body_bytes: bytes,
            id: None,
            headers: vec![(HEADER_CONTENT_TYPE.to_owned(), JSON_CONTENT_TYPE.to_owned())],
            expect: None,
            options: PublishOptions::default(),
        };
        let mut writer = self.session.writer();
        let mut message = writer.build_job_message(command, options).await?;
        message.set_body(body.into());
        writer.publish(message);
        let submitted = writer.submit().await.ok_or(AccessError::NotLeader)?;
        match outcomes_of(self.session.result(submitted).await.1)?[0] {
            PublishOutcome::Published { .. } | PublishOutcome::Job(JobOutcome::Delayed { .. }) => {
                Ok(Reported::new(false, bytes))
            }
            PublishOutcome::Job(JobOutcome::Kept { .. }) => Ok(Reported::new(true, bytes)),
            outcome => Err(refusal(outcome)),
        }
    }

    /// Returns the data of the job, and the offset of the message's newest version.
    async fn evidence(
        &self,
        replica: &Replica,
        asked: &Report,
        cost: &mut u64,
    ) -> Result<(Vec<u8>, u64), CallError> {
        let name = &*asked.channel;
        let target = asked.offset;
        let reader = replica.chat_reader(name).await?.ok_or(Declined::NoSuchMessage)?;
        let mut edits = replica
            .search_chat(&reader, move |reader| reader.rows.edits_of(target, MAX_EDITS + 1))
            .await?;
        let mut versions_missing = edits.len() > MAX_EDITS;
        edits.truncate(MAX_EDITS);
        let first = replica.load_offset(name, target).await?;
        let first = first
            .filter(|first| Event::of(&first.record).is_none())
            .ok_or(Declined::NoSuchMessage)?;
        *cost += reader.rows.cost() + cost_of(&first);
        let mut loaded = Vec::new();
        let mut read_bytes = 0;
        for &offset in &edits {
            if read_bytes >= MAX_READ_BYTES {
                versions_missing = true;
                break;
            }
            // The message may be deleted at this moment. What has been loaded is still evidence.
            let edit = replica.load_offset(name, offset).await?;
            versions_missing |= edit.is_none();
            *cost += edit.as_ref().map_or(0, cost_of);
            read_bytes += edit.as_ref().map_or(0, |edit| edit.record.body.len());
            loaded.extend(edit);
            yield_if_slice_used().await;
        }
        let mut space = Space::new(
            self.session.max_message_bytes().min(Report::MAX_JOB_BYTES),
            loaded.len() + 1,
        );
        let mut versions = vec![space.take(&first)];
        for edit in loaded {
            versions.push(space.take(&edit));
            yield_if_slice_used().await;
        }
        versions[1..].reverse();
        let job = Job {
            channel: name,
            offset: target,
            user: Envelope::from(&first.record).person(),
            reporter: &asked.caller.person,
            reason: &asked.reason,
            versions,
            versions_missing,
        };
        let body = serde_json::to_vec(&job).expect("a message has only valid JSON");
        Ok((body, edits.first().copied().unwrap_or(target)))
    }
}
