//! `wiber restore --topic`: restores topics and queues from a backup into a running cluster.
//!
//! The command replays the backup's log into a local state, as a node would. [`Export`] then builds the records to send
//! to the cluster.

use std::{fmt::Write as _, sync::Arc};

use anyhow::{Context as _, bail, ensure};
use wiber_protocol::{
    chat::conversation::people_of,
    job_op::NOTES_TOPIC,
    jobs::{QUEUE_GROUP, RESULTS_PREFIX},
    record::{Origin, Record},
    restore::Standing,
    rpc::PublishOutcome,
    upkeep::{Copied, Upkeep},
};
use wiber_state::{
    Address, Change, Command, Export, RestoreIo, Snapshot, State, StateLimits, dead_letter_topic,
};

use super::{
    RestoreOptions,
    gap::Gap,
    safeguards::{Deletions, compare_leftovers},
    spool::Spool,
    target::Target,
};
use crate::{
    backup::{self, AnyBackup},
    exit::usage_error,
    nodes::quoted,
    output::{print, warn},
    progress::Progress,
};

struct Transfer<'a> {
    state: &'a State,
    spool: Spool,
    target: Target,
    progress: Progress,
    records: u64,
}

impl RestoreIo for Transfer<'_> {
    type Error = anyhow::Error;

    fn load(&mut self, topic: &str, address: Address) -> anyhow::Result<Record> {
        self.records += u64::from(topic != NOTES_TOPIC);
        self.spool.load(topic, address, self.state)
    }

    fn send(&mut self, batch: Vec<Record>) -> anyhow::Result<()> {
        self.progress.show(self.records, self.records);
        self.target.add(batch)
    }
}

pub(super) fn run(options: &RestoreOptions) -> anyhow::Result<()> {
    let (olds, news) = (
        &options.topics,
        if options.names.is_empty() {
            &options.topics
        } else {
            &options.names
        },
    );
    ensure!(
        olds.len() == news.len(),
        usage_error("give one --as for each --topic, in the same order")
    );
    let names = olds
        .iter()
        .zip(news)
        .map(|(old, new)| (Arc::from(&**old), Arc::from(&**new)))
        .collect();
    let target = Target::open(options.nodes.resolve()?)?;

    let cannot = || format!("cannot restore from {}", options.place_name());
    let ((state, mut spool, gap, deletions), time_us) =
        backup::read(&options.file, &options.proxy, options.until(), |backup| {
            replay(backup, olds)
        })
        .with_context(cannot)?;
    let moment = super::restored_moment_text(time_us, &gap);
    for name in olds {
        deletions.check(&state, name, options.replace)?;
    }
    let mut export = Export::new(state, names, gap.until_now_ms()).with_context(cannot)?;
    spool.build_index(export.state())?;
    options
        .nodes
        .run(async |nodes| compare_leftovers(nodes, &mut export, &mut spool).await)?;

    let total = export.topics().map(|topic| topic.records + topic.delayed).sum();
    let progress = Progress::new(Some(total)).with_verb("restored");
    let mut transfer = Transfer {
        state: export.state(),
        spool,
        target,
        progress,
        records: 0,
    };
    let token = rand::random();
    let Standing::Unfinished(begun) = transfer
        .target
        .commit(export.begin_record(token, options.replace))?
    else {
        bail!("the topic was deleted meanwhile")
    };
    transfer.target.catch_signals()?;
    if options.replace && begun.replaced > 0 {
        print(&format!(
            "deleted the present topics (records: {})\n",
            begun.replaced
        ))?;
    }
    let sent = export
        .send(token, begun, &mut transfer)
        .and_then(|()| transfer.target.flush());
    transfer.progress.clear();
    if let Err(error) = sent
        && !is_complete_after_abort(&mut transfer.target, export.abort_record(token), options.replace)
    {
        return Err(error);
    }
    print(&format!(
        "restored from the backup {moment}\n{}{}",
        report(&export)?,
        rights_warnings(&export, olds, news)?
    ))?;
    warn_of_losses(&export);
    warn_of_chats(export.state(), olds, news);
    Ok(())
}

fn warn_of_chats(backup: &State, olds: &[String], news: &[String]) {
    for (old, new) in olds.iter().zip(news) {
        if people_of(old).is_some() {
            warn(&format!(
                "{old} is a conversation: messages that were deleted since the backup are back. If one of its users was \
                 erased since the backup, delete the restored topic again"
            ));
        } else if backup.rooms.is_room(old) {
            warn(&format!(
                "{old} is a room: messages that were deleted or erased since the backup are back, and its participants \
                 are not restored. Add them with `wiber rooms add {new}`; tokens can open a topic that is no room"
            ));
        }
    }
}

/// Tries to abort a restore. Returns true if it was too late, because the restore had already completed.
///
/// Warns if the topic is left deleted or half restored.
fn is_complete_after_abort(target: &mut Target, abort: Record, replaces: bool) -> bool {
    let name = abort.topic.clone();
    match target.commit(abort) {
        Ok(Standing::Complete) => return true,
        Ok(_) if replaces => warn(&format!(
            "{name} is not restored, and --replace has deleted the topic that had this name"
        )),
        Ok(_) => {}
        Err(error) => warn(&format!(
            "{name} may be half restored and refuse writes, until you repeat this command or delete it: {error:#}"
        )),
    }
    false
}

fn replay(backup: AnyBackup<'_>, topics: &[String]) -> anyhow::Result<(State, Spool, Gap, Deletions)> {
    let mut deletions = Deletions::default();
    let (mut gap, mut spool) = (Gap::from_backup(&backup)?, Spool::new()?);
    let snapshot = backup
        .cut
        .map(|_| Snapshot::decode(&backup.snapshot))
        .transpose()?;
    let mut state = State::restore(StateLimits::default(), snapshot.unwrap_or_default(), [])?;
    for entry in backup.entries {
        let entry = entry?;
        gap.observe_entry(&entry)?;
        let (change, log_index) = (Change::decode(&entry)?, entry.log_id.index);
        let outcomes = state
            .replay(entry.log_id, entry.bytes().len() as u64, &change)
            .outcomes;
        deletions.observe_entry(topics, log_index, &change, &outcomes);
        let copy = |(ordinal, (record, outcome))| Copied {
            origin: Origin { log_index, ordinal },
            term: entry.log_id.term,
            offset: if let PublishOutcome::Published { offset, .. } = outcome {
                offset
            } else {
                0
            },
            record,
        };
        let mut records = match change {
            Change::Records(batch) => (0..)
                .zip(batch.records.into_iter().zip(outcomes))
                .map(copy)
                .collect(),
            Change::Upkeep(Upkeep::Chunk(chunk)) => chunk.records,
            _ => continue,
        };
        records.retain(|copied| may_be_needed(&copied.record, topics) && state.is_live(copied));
        spool.add(log_index, records)?;
    }
    Ok((state, spool, gap, deletions))
}

/// Returns whether restoring `topics` might need `record`. All dead letters and results count as needed, because only
/// the end of the backup shows which of them belong to `topics`.
fn may_be_needed(record: &Record, topics: &[String]) -> bool {
    let owner = match Command::classify(record) {
        _ if *record.topic != *NOTES_TOPIC => &record.topic,
        Command::Note { queue } => queue,
        Command::Step(op) => &op.queue,
        Command::Signal(op) => &op.queue,
        _ => return true,
    };
    topics.iter().any(|topic| topic == owner)
        || owner.starts_with("dead.")
        || owner.starts_with(RESULTS_PREFIX)
}

fn report(export: &Export) -> anyhow::Result<String> {
    let (mut text, mut commands) = (String::new(), String::new());
    for topic in export.topics() {
        writeln!(
            text,
            "{} (records: {}, delayed: {}, schedules: {})",
            topic.name, topic.records, topic.delayed, topic.schedules
        )?;
        for &(group, mut counts, sleeping, was_paused) in &topic.groups {
            counts.retrying -= sleeping;
            let counts = counts
                .by_state()
                .map(|(state, count)| (state.word(), count))
                .chain([("sleeping", sleeping)]);
            let mut parts: Vec<_> = counts
                .filter(|(_, count)| *count > 0)
                .map(|(state, count)| format!("{count} {state}"))
                .collect();
            parts.push(
                if was_paused {
                    "paused, as in the backup"
                } else {
                    "paused"
                }
                .to_owned(),
            );
            writeln!(text, "  {group}: {}", parts.join(", "))?;
            if group == QUEUE_GROUP {
                writeln!(commands, "  wiber queues resume {}", quoted(topic.name))?;
            } else {
                writeln!(
                    commands,
                    "  wiber groups resume {} {}",
                    quoted(topic.name),
                    quoted(group)
                )?;
            }
        }
        if topic.groups.is_empty() && topic.schedules > 0 {
            writeln!(
                commands,
                "  wiber schedules resume NAME   # for each schedule of {}",
                topic.name
            )?;
        }
    }
    if !commands.is_empty() {
        write!(text, "no job and no schedule runs until you resume:\n{commands}")?;
    }
    Ok(text)
}

/// Returns a warning for each renamed topic. Rights are granted by topic name, so the rights for the old name do not
/// apply to the new name.
fn rights_warnings(export: &Export, olds: &[String], news: &[String]) -> anyhow::Result<String> {
    let mut text = String::new();
    for (old, new) in olds.iter().zip(news).filter(|(old, new)| old != new) {
        writeln!(
            text,
            "if the cluster has users, their rights for {old} do not apply to {new}:"
        )?;
        writeln!(text, "  workers and readers need `subscribe` for {new}")?;
        let topic = export.topics().find(|topic| topic.name == new);
        for (group, ..) in topic.iter().flat_map(|topic| &topic.groups) {
            if *group == QUEUE_GROUP {
                writeln!(
                    text,
                    "  a worker needs `publish` for {new} to add children or signals there, and also `manage` to declare a schedule or other settings"
                )?;
            }
            writeln!(
                text,
                "  reading dead letters needs `subscribe` for {}",
                dead_letter_topic(new, group)
            )?;
        }
        let results = [RESULTS_PREFIX, new].concat();
        if export.topics().any(|topic| topic.name == results) {
            writeln!(
                text,
                "  workers that publish their results need `publish` for {results}"
            )?;
        }
    }
    Ok(text)
}

fn warn_of_losses(export: &Export) {
    for topic in export.topics().filter(|topic| topic.was_stream) {
        warn(&format!(
            "{} was a NATS stream, and is now a plain topic without NATS consumers",
            topic.name
        ));
    }
    for (queue, of) in export.omitted_related_queues() {
        let losses = [
            (of.open_children, "open children count as lost"),
            (of.ended_children, "ended children have no results"),
            (of.orphans, "jobs run without their parents"),
        ];
        let losses: Vec<_> = losses
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, loss)| format!("{loss} ({count})"))
            .collect();
        warn(&format!(
            "the queue {queue} is not restored, so {}; to keep them, restore both together with a further --topic",
            losses.join(", and ")
        ));
    }
}
