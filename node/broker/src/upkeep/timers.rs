//! The leader's timers. They publish delayed records that are due, and advance the replicated clock while nobody
//! publishes.
//!
//! The replicated clock advances only with log entries, and a new leader continues from the last entry's time. So a
//! restart loses the time since the last entry, and frequent restarts could delay a timer forever. To prevent that, the
//! leader appends empty batches, called *ticks*, starting long before a timer is due.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};
use wiber_protocol::{
    entry::EntryKind,
    record::{Batch, Origin, Record},
    stream_op::StreamOp,
    work::DelayedRecord,
};
use wiber_state::{
    DelayedEntry, DueTime, State,
    mutant::{self, Mutant},
};
use wiber_storage::is_damage;

use crate::{
    platform::runtime,
    raft::{Proposal, ProposalOutcome},
    read::delayed::read_release_copies,
    replica::{Replica, leader::Leader},
    write::{
        BATCH_BYTES, Stamper,
        disk_space::{RECORD_OVERHEAD_BYTES, WritePurpose},
    },
};

/// How often the leader checks its timers. A record expires or is delivered at most about this late.
const PERIOD: Duration = Duration::from_millis(50);
/// How often a leader without timers checks for expired deduplication ids.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// The minimum and maximum interval between ticks (empty log entries that advance the replicated clock). Within these
/// bounds, the interval is 1% of the time until the next timer is due.
const SHORTEST_TICK_MS: u64 = 1_000;
const LONGEST_TICK_MS: u64 = 60_000;
/// The maximum number of due delayed records in one log entry. Records timed by the replicated clock and records timed
/// by cluster time are counted separately, so an entry can have this many of each kind.
const MAX_RELEASES_PER_ENTRY: usize = 256;
/// The approximate size of a delayed record without its body.
const RELEASE_OVERHEAD_BYTES: u64 = 256;

/// Fires the due timers while this node leads. Runs until the engine stops.
pub(crate) async fn run(replica: Arc<Replica>, stamper: Arc<Stamper>) {
    let mut applied = replica.watermarks.watch_applied();
    while replica.await_leading().await {
        let has_timers = |state: &State| {
            state.next_work_ms().is_some()
                || state.consumers.next_wake_ms().is_some()
                || state.consumers.upcoming_retry_ms(state.clock_ms).is_some()
                || state.delayed.count() > 0
        };
        applied.mark_unchanged();
        let idle_end = replica.period_end(IDLE_PERIOD);
        if has_timers(&replica.state.read()) || timeout_at(idle_end, applied.changed()).await.is_ok() {
            await_next_check(&replica, &mut applied).await;
        }
        while let Leader::Own { term } = replica.leader() {
            match fire_due_timers(&replica, &stamper, term).await {
                Ok(true) => {}
                Ok(false) => break,
                // The record was not found because cleaning has just moved it. Stop for now; the next period finds the
                // record in its new place.
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => {
                    tracing::error!(target: "storage", "cannot read a delayed record, next attempt in a second: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }
}

/// Waits for the next [`PERIOD`]. If any group has lanes or limits, wakes earlier when the next delivery is due. Otherwise a
/// rate-limited group could not reach its configured rate.
async fn await_next_check<T>(replica: &Replica, applied: &mut watch::Receiver<T>) {
    let end = replica.period_end(PERIOD);
    while let Leader::Own { term } = replica.leader()
        && replica.state.read().consumers.has_lanes()
        && (!replica.disk_space.is_full() || can_drain_queues(replica))
    {
        applied.mark_unchanged();
        let (wake_ms, clock_ms) = (
            replica.state.read().consumers.next_wake_ms(),
            replica.leader_clock.now_ms(term),
        );
        let left = wake_ms.map_or(PERIOD, |ms| {
            Duration::from_millis(ms.saturating_sub(clock_ms).max(1)).min(PERIOD)
        });
        let until = end.min(Instant::now() + left);
        if !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) || Instant::now() >= until {
            return;
        }
    }
    sleep_until(end).await;
}

/// Appends the delayed records that are due, or an entry that only advances the clock, if needed. Returns whether more
/// work is already due.
async fn fire_due_timers(replica: &Replica, stamper: &Stamper, term: u64) -> io::Result<bool> {
    let (clock_ms, moment) = (replica.leader_clock.now_ms(term), stamper.moment());
    // Use the lower bound of the current time, so that no record is delivered early.
    let cluster_us = moment
        .synchronised
        .then(|| moment.corrected_us.saturating_sub_unsigned(moment.error_bound_us));
    let (due, needs_tick) = (
        due_records_that_fit(replica, clock_ms, cluster_us),
        needs_tick(replica, clock_ms),
    );
    let has_space = replica.disk_space.budget(WritePurpose::Expiry) > 0;
    let aging = replica
        .state
        .read()
        .stream_needing_time(clock_ms, moment.corrected_us, moment.error_bound_us)
        .filter(|_| moment.synchronised && has_space)
        .cloned();
    let time = aging.map(|stream| stamper.stream_op(&stream, StreamOp::Tick));
    let needs_tick = needs_tick || time.is_some();
    if due.is_empty() && !needs_tick {
        return Ok(false);
    }
    let copies = read_undamaged_copies(replica, due).await?;
    if copies.is_empty() && !needs_tick {
        return Ok(false);
    }
    // Read cluster time and the replicated clock again, one right after the other. Downtime is computed from the
    // difference between these clocks, so any delay between the two readings would count as downtime.
    let (moment, clock_ms) = (stamper.moment(), replica.leader_clock.now_ms(term));
    let records: Vec<_> = copies
        .into_iter()
        .map(|copy| stamper.restamp(&moment, copy))
        .chain(time)
        .collect();
    let has_records = !records.is_empty();
    let proposal = Proposal {
        kind: EntryKind::Records,
        records: u32::try_from(records.len()).unwrap_or(u32::MAX),
        payload: Batch { clock_ms, records }.encode(),
        trace: (0, false),
    };
    replica.disk_space.spend(proposal.payload.len() as u64);
    let is_applied = matches!(
        replica.raft.commit(proposal, term).await,
        ProposalOutcome::Applied(_)
    );
    let state = replica.state.read();
    let has_more = has_records && !due_records(&state, clock_ms, cluster_us, u64::MAX).is_empty();
    let mut due_ms = state
        .next_work_ms()
        .into_iter()
        .chain(state.consumers.next_wake_ms());
    Ok(is_applied && (has_more || due_ms.any(|due_ms| due_ms <= clock_ms)))
}

/// Like [`copies`], but leaves out the records whose log entries remain damaged, so that they do not block the other
/// timers.
async fn read_undamaged_copies(replica: &Replica, due: Vec<Origin>) -> io::Result<Vec<Record>> {
    let read = async |due: Vec<Origin>| {
        let reader = replica.live_reader();
        runtime::blocking(move || read_release_copies(&reader, &due)).await?
    };
    match read(due.clone()).await {
        Err(error) if is_damage(&error) => _ = replica.log.await_repair(&error).await,
        read => return read,
    }
    let mut records = Vec::new();
    for origin in due {
        match read(vec![origin]).await {
            // Skip the damaged record. `/status` already reports the damage.
            Err(error) if is_damage(&error) => {}
            read => records.extend(read?),
        }
    }
    Ok(records)
}

/// Returns whether any queue has open jobs. Workers can process such jobs even on a full disk, by using the reserve.
fn has_jobs(state: &State) -> bool {
    state.topics.totals().open_jobs > 0 && !mutant::is_broken(Mutant::FullDiskStopsClock)
}

/// Returns whether any queue has open jobs and the reserved disk space is enough to process jobs. If so, the leader
/// keeps writing ticks (entries that advance the replicated clock) even on a full disk.
fn can_drain_queues(replica: &Replica) -> bool {
    replica.disk_space.budget(WritePurpose::Consuming) >= RECORD_OVERHEAD_BYTES
        && has_jobs(&replica.state.read())
}

fn needs_tick(replica: &Replica, clock_ms: u64) -> bool {
    let space = &replica.disk_space;
    let (is_full, state) = (space.is_full(), replica.state.read());
    let is_time = |due_ms: &u64| {
        let tick_ms = (due_ms.saturating_sub(clock_ms) / 100).clamp(SHORTEST_TICK_MS, LONGEST_TICK_MS);
        clock_ms >= (state.clock_ms + tick_ms).min(*due_ms)
    };
    // Write a tick (an entry that advances the replicated clock) when deduplication ids expire, so that they are
    // dropped gradually. Otherwise the first publish after an idle period would have to drop all expired ids at once.
    let forgets_ids = state.ids.window.due_ms().is_some_and(|ms| ms <= clock_ms);
    let frees_jobs = is_full
        && state.can_free_jobs(clock_ms)
        && !state.can_free_jobs(state.clock_ms)
        && clock_ms >= state.clock_ms + SHORTEST_TICK_MS;
    let expires = forgets_ids || frees_jobs || state.next_work_ms().as_ref().is_some_and(is_time);
    let delayed_ms = match state
        .delayed
        .by_due_time((DueTime::ClockMs(0), Origin::default()))
        .next()
    {
        // On a full disk, a record that is already due is waiting for space, not for time. So it is no reason to write
        // an entry that only advances the clock.
        Some((DueTime::ClockMs(ms), ..)) if is_full => Some(ms).filter(|ms| *ms > state.clock_ms),
        Some((DueTime::ClockMs(ms), ..)) => Some(ms),
        _ => None,
    };
    // Also write ticks (entries that advance the replicated clock) while a retry is scheduled. A restarted node resumes
    // from the last time in the log, so without ticks it would forget how long the retry has waited.
    let of_groups = [
        state.consumers.next_wake_ms(),
        state.consumers.upcoming_retry_ms(state.clock_ms),
    ];
    // On a full disk, ignore the groups' deadlines unless some queue has open jobs. Other groups cannot make progress
    // then, because their workers' answers are refused.
    let of_groups = of_groups
        .into_iter()
        .flatten()
        .filter(|_| !is_full || has_jobs(&state));
    let work_ms = of_groups.chain(delayed_ms).min().filter(is_time);
    drop(state);
    let purpose = work_ms.map(|due_ms| {
        if due_ms <= clock_ms {
            WritePurpose::Consuming
        } else {
            WritePurpose::Retrying
        }
    });
    (expires && space.budget(WritePurpose::Expiry) > 0)
        || purpose.is_some_and(|purpose| space.admits(purpose, RECORD_OVERHEAD_BYTES))
}

/// Like [`due_records`], but returns only the records that the disk has room for.
fn due_records_that_fit(replica: &Replica, clock_ms: u64, cluster_us: Option<i64>) -> Vec<Origin> {
    let space = &replica.disk_space;
    let within = |max_bytes: u64| {
        let due = |bytes| due_records(&replica.state.read(), clock_ms, cluster_us, bytes);
        // Limit the log entry to half of the smallest cleaning step, because cleaning cannot split an entry. If the
        // first due record alone exceeds that limit, return only this record.
        let (mut all, small) = (
            due(max_bytes),
            due(max_bytes.min(space.min_cleaning_step_bytes() / 2)),
        );
        all.truncate(1);
        if all.first() == small.first() { small } else { all }
    };
    let all = within(u64::MAX);
    if all.is_empty() || !space.is_full() {
        return all;
    }
    let fitting = within(space.budget(WritePurpose::Storing));
    if fitting.is_empty() {
        space.note_starved();
    }
    fitting
}

/// Returns the due delayed records for the next log entry, in delivery order. Their total size is at most about
/// `max_bytes`.
pub(crate) fn due_records(
    state: &State,
    clock_ms: u64,
    cluster_us: Option<i64>,
    max_bytes: u64,
) -> Vec<Origin> {
    let between = |earliest, now| {
        let records = state.delayed.by_due_time((earliest, Origin::default()));
        records
            .take(MAX_RELEASES_PER_ENTRY)
            .take_while(move |(due, ..)| *due <= now)
    };
    let mut by_clock = between(DueTime::ClockMs(0), DueTime::ClockMs(clock_ms));
    let by_cluster_time = cluster_us.map(|us| between(DueTime::ClusterUs(i64::MIN), DueTime::ClusterUs(us)));
    let (mut by_cluster_time, mut due, mut total) = (by_cluster_time.into_iter().flatten(), Vec::new(), 0);
    // Take due records from both lists, and limit each list to about half of `BATCH_BYTES`, so that they share the log
    // entry. Exception: a very large message from the first list leaves no room for the second list.
    for records in [&mut by_clock as &mut dyn Iterator<Item = _>, &mut by_cluster_time] {
        let start = total;
        for (_, origin, bytes) in records {
            let fits = total + bytes + (due.len() as u64 + 1) * RELEASE_OVERHEAD_BYTES <= max_bytes;
            if !fits || total - start >= BATCH_BYTES as u64 / 2 || total > 2 * BATCH_BYTES as u64 {
                break;
            }
            total += bytes;
            due.push(origin);
        }
    }
    due
}

impl Replica {
    /// Lists up to `limit` delayed records of `topic` in the order of their ids, starting after the id `after`.
    pub(crate) fn delayed_records(&self, topic: &str, after: &str, limit: usize) -> Vec<DelayedRecord> {
        let (now_ms, state) = (
            self.cluster_clock.moment().corrected_us / 1_000,
            self.state.read(),
        );
        let clock_ms = self.deliveries.clock_ms(state.clock_ms);
        let describe = |(id, waiting): (&str, &DelayedEntry)| {
            let mut record = DelayedRecord::default();
            (record.id, record.bytes) = (id.to_owned(), waiting.bytes);
            record.due_ms = match waiting.due {
                // This job waits for an earlier job with the same unique name. It has no due time and can start at any
                // moment, so report the current time.
                DueTime::NEVER => now_ms,
                DueTime::ClockMs(ms) => now_ms.saturating_add_unsigned(ms.saturating_sub(clock_ms)),
                DueTime::ClusterUs(us) => us / 1_000,
            };
            record
        };
        state
            .delayed
            .of_topic(topic, after)
            .take(limit)
            .map(describe)
            .collect()
    }

    /// Reads the delayed record `id` of `topic`, if it is still waiting.
    pub(crate) async fn delayed_record(&self, topic: &str, id: &str) -> io::Result<Option<Record>> {
        let origin = (self.state.read().delayed.get(&topic.into(), id)).map(|waiting| waiting.origin);
        let reader = self.live_reader();
        Ok(
            runtime::blocking(move || read_release_copies(&reader, origin.as_slice()))
                .await??
                .pop(),
        )
    }
}
