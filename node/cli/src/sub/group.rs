//! `wiber sub --group`: receives records as a member of a consumer group, and acknowledges each record once it is
//! written.

use std::{ops::RangeInclusive, time::Duration};

use anyhow::anyhow;
use clap::Args;
use tokio::task::JoinSet;
use wiber_client::{
    AckError, Client, DEFAULT_ACK_DEADLINE, Detailed, GroupOptions, Member, MemberEvent, MemberHandle,
    SubscribeStart,
};

use super::{ConnectionReport, Records};
use crate::{end::ShutdownSignals, output::warn, topic, when};

/// Maximum number of records that are written together and then acknowledged together.
const MAX_BATCH_RECORDS: usize = 256;

#[derive(Clone, Debug, Args)]
pub(crate) struct GroupArgs {
    /// Join this consumer group. Each record is delivered to one member, and acknowledged when it is printed. Options
    /// that say where to start apply only if the group is new
    #[arg(short, long, value_parser = topic::group)]
    group: Option<String>,
    /// Do not acknowledge the records: the group delivers them again
    #[arg(long, requires = "group")]
    no_ack: bool,
    /// Deliver a record again if it is not acknowledged within this time, such as `10s` [default: the group's setting; 30s if new]
    #[arg(long, value_name = "TIME", requires = "group", value_parser = when::time_span)]
    ack_timeout: Option<Duration>,
    /// Move a record to the dead-letter topic after this many deliveries [default: the group's setting; 5 if new]
    #[arg(long, value_name = "N", requires = "group", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    max_deliveries: Option<u32>,
    /// Maximum number of unacknowledged records at this member [default: 64]. With --count, the member receives no more
    /// records than the count
    #[arg(long, value_name = "N", requires = "group", value_parser = clap::value_parser!(u32).range(1..=1_024))]
    max_in_flight: Option<u32>,
}

impl GroupArgs {
    pub(super) fn is_given(&self) -> bool {
        self.group.is_some()
    }

    fn options(&self, start: SubscribeStart, count: Option<u64>) -> GroupOptions {
        let mut options = GroupOptions::new().start(start);
        if let Some(timeout) = self.ack_timeout {
            options = options.ack_timeout(timeout);
        }
        if let Some(deliveries) = self.max_deliveries {
            options = options.max_deliveries(deliveries);
        }
        // Receive only as many records as will be printed, because each delivery uses up one of a record's delivery
        // attempts.
        if let Some(count) = count {
            options = options.limit(count);
        }
        if let Some(records) = self.max_in_flight {
            options = options.max_in_flight(records);
        }
        options
    }
}

pub(super) async fn follow(
    topic: &str,
    args: &GroupArgs,
    start: SubscribeStart,
    client: &Client,
    mut records: Records,
    end: &mut ShutdownSignals,
) -> anyhow::Result<()> {
    let group = args.group.as_deref().unwrap_or_default();
    let mut member = client
        .join(topic, group, args.options(start, records.remaining_count()))
        .map_err(|error| anyhow!(topic::error_text(error)))?;
    let mut connection = ConnectionReport::default();
    loop {
        let Some(events) = end.run_until_signal(next_event_batch(&mut member)).await else {
            return Ok(());
        };
        let mut written = Vec::new();
        let mut goes_on = true;
        for event in events {
            match event {
                Detailed::Live | Detailed::Other(MemberEvent::Record(_)) => {
                    unreachable!("a member has no table, and its records come with their keys")
                }
                Detailed::Record(record) => {
                    written.push(record.offset);
                    goes_on = records.add_record(&record)?;
                }
                Detailed::Other(MemberEvent::Joined { node }) => {
                    end.has_connected = true;
                    connection.connected(&format!("connected to {node}"));
                }
                Detailed::Other(MemberEvent::Disconnected { reason }) => {
                    if member.restart().is_none() {
                        connection.disconnected(&reason);
                    }
                }
                Detailed::Other(MemberEvent::Skipped { first, last }) => {
                    warn(&format!("retention already deleted offsets {first} to {last}"));
                }
                Detailed::Other(MemberEvent::Ended { reason }) => {
                    records.write()?;
                    return Err(anyhow!(reason));
                }
            }
            if !goes_on {
                break;
            }
        }
        goes_on &= records.write()?;
        if let Some(restart) = member.restart() {
            // After a restart event (the cluster was replaced, or the topic's offsets began again), acknowledge
            // nothing. The offsets in `written` might now refer to other records.
            warn(&format!("{restart}; joining the group again"));
        } else if !args.no_ack {
            // Acknowledge the ranges concurrently. Gaps can split the offsets into many ranges, and each range would
            // otherwise wait for the previous commit.
            let ack = |offsets| acknowledge(member.handle(), offsets);
            let acks: JoinSet<()> = ranges(written).into_iter().map(ack).collect();
            acks.join_all().await;
        }
        if !goes_on {
            return Ok(());
        }
    }
}

/// Waits for an event. Returns it with the events that have already arrived, at most [`MAX_BATCH_RECORDS`] in total. The list
/// always ends after a restart event.
async fn next_event_batch(member: &mut Member) -> Vec<Detailed<MemberEvent>> {
    let ended = || MemberEvent::Ended {
        reason: "the group was deleted".to_owned(),
    };
    let mut events = vec![
        member
            .next_detailed()
            .await
            .unwrap_or_else(|| Detailed::Other(ended())),
    ];
    while events.len() < MAX_BATCH_RECORDS && member.restart().is_none() {
        tokio::select! {
            biased;
            Some(event) = member.next_detailed() => events.push(event),
            () = std::future::ready(()) => break,
        }
    }
    events
}

/// Combines consecutive offsets into ranges.
fn ranges(mut offsets: Vec<u64>) -> Vec<RangeInclusive<u64>> {
    offsets.sort_unstable();
    let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
    for offset in offsets {
        match ranges.last_mut() {
            Some(last) if *last.end() + 1 >= offset => *last = *last.start()..=offset,
            _ => ranges.push(offset..=offset),
        }
    }
    ranges
}

/// Acknowledges the records with these offsets. If that fails, only prints a warning, because the group will redeliver
/// the records.
async fn acknowledge(member: MemberHandle, offsets: RangeInclusive<u64>) {
    let (first, last) = (*offsets.start(), *offsets.end());
    match member.ack_offsets(offsets, DEFAULT_ACK_DEADLINE).await {
        // `NotDelivered`: the group's position was moved or the cluster was replaced, so there is nothing to acknowledge.
        Ok(()) | Err(AckError::NotDelivered { .. }) => {}
        Err(error) => warn(&format!("cannot acknowledge offsets {first} to {last}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_acknowledged_as_ranges() {
        assert_eq!(ranges(vec![]), []);
        assert_eq!(ranges(vec![5, 3, 4, 9, 9, 11]), [3..=5, 9..=9, 11..=11]);
    }
}
