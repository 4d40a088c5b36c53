//! `--give-up-entry` for a new cluster: deletes a log entry and all later ones from the folder of a stopped node.

use std::sync::Arc;

use anyhow::bail;
use wiber_folder::data_dir::DataDir;
use wiber_net::admin::fetch_statuses;
use wiber_protocol::{config::NodeSpec, ids::LogId};
use wiber_state::StateLimits;
use wiber_storage::{Damage, Log, LogOptions, NoObserver, OpenError, RealDisk};

use super::losses::Losses;
use crate::index;

/// Truncates a damaged log at the entry `given_up`, and returns whether the log was damaged. Fails if the damage is
/// elsewhere. Also fails if a node in `others` is running, because that node may have an intact copy.
pub(super) fn truncate_damaged_log(
    folder: &DataDir,
    options: &LogOptions,
    given_up: Option<u64>,
    others: &[NodeSpec],
) -> anyhow::Result<bool> {
    let (dir, disk) = (folder.log_dir(), Arc::new(RealDisk::new()));
    let error = match Log::open(&dir, options.clone(), disk.clone(), Arc::new(NoObserver)) {
        Ok((log, _)) => {
            log.close();
            return Ok(false);
        }
        Err(error) => error,
    };
    let OpenError::Damaged {
        damage: Some(damage), ..
    } = &error
    else {
        return Err(error.into());
    };
    let from = damage.lost.from;
    if given_up != Some(from) {
        bail!(
            "--force-new-cluster: {error}. Start this node without the option, so that the others can repair it. If no \
             intact copy is left, add --give-up-entry {from}, which deletes this log entry and all later ones"
        );
    }
    if let Some(running) = fetch_statuses(others)?.into_iter().flatten().next() {
        return Err(still_running_error(&running.id));
    }
    tracing::warn!(target: "storage", "{error}: deleting the log from entry {from} on, as --give-up-entry says");
    damage.cut(&dir, options, &*disk)?;
    Ok(true)
}

/// Deletes the entries from index `from` on in an undamaged log, after printing what they contain. `last` is the log's
/// last entry.
///
/// Applies no entry. Fails if the state before `from` cannot be built.
pub(super) fn truncate_intact_log(
    folder: &DataDir,
    options: &LogOptions,
    from: u64,
    last: LogId,
) -> anyhow::Result<()> {
    let LogId { term, index: last } = last;
    if from > last + 1 {
        bail!(
            "--give-up-entry: the log of this node ends with entry {last}. Use a node that has entry {from}"
        );
    }
    if from > last {
        tracing::warn!(target: "storage", "--give-up-entry: the log already ends before entry {from}");
        return Ok(());
    }
    let (dir, disk) = (folder.log_dir(), Arc::new(RealDisk::new()));
    let (log, _) = Log::open(&dir, options.clone(), disk.clone(), Arc::new(NoObserver))?;
    let limits = StateLimits::default();
    let state = index::open(folder.index_dir(), disk.clone(), options.stamp, limits, &log)?.state;
    // The entries up to `needed` must stay. The node cannot roll back past `cut`, because it has no log or state from
    // before that point. It also needs the entries up to `cut_entry`, which hold the only copies of the records that
    // log cleaning moved.
    let cut = state.upkeep.cut.map(|cut| cut.index);
    let needed = state.upkeep.cut_entry.max(cut).unwrap_or(0);
    if from <= needed {
        bail!(
            "--give-up-entry: this node needs its log up to entry {needed}, because it keeps no earlier state. Name a later \
             entry, use another node, or restore a backup"
        );
    }
    let losses = Losses::read(&log, from, last)?;
    log.close();
    tracing::warn!(target: "storage", "deleting the intact log entries {from} to {last}, as --give-up-entry says");
    for line in losses.lines() {
        tracing::warn!(target: "storage", "given up: {line}");
    }
    Damage::declare_entry_damaged(&dir, options.stamp, &*disk, from, (term, last))?
        .cut(&dir, options, &*disk)?;
    Ok(())
}

pub(super) fn still_running_error(id: &str) -> anyhow::Error {
    anyhow::anyhow!("--give-up-entry: {id} still runs. Stop all other nodes first")
}
