//! The plan of a run: which benchmarks to run, their order, and the number of messages for each.

use std::time::Duration;

use clap::ValueEnum;

/// A row of the result table: one scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// Producers and workers of a queue, beside `BullMQ` and Celery.
    Jobs,
    /// One message in flight.
    Latency,
    /// One connection with many messages in flight.
    Pipelined,
    /// Several connections with very many messages in flight.
    Parallel,
    /// Messages of 1 KiB.
    Kilobyte,
    /// Large messages.
    Large,
    /// One member of a consumer group.
    Groups,
    /// Many subscribers on one topic, measured with and without an additional subscriber that never reads.
    Subscribers,
    /// The same loads on NATS, if nats-server is installed.
    Jetstream,
    /// What applications do with a NATS client, on Wiber and on nats-server.
    Applications,
    /// Reads, restarts and publishes with millions of stored messages.
    History,
    /// The leader is killed, or stopped with SIGTERM.
    Failover,
    /// The leader freezes.
    Silence,
    /// The accuracy of cluster time on nodes with wrong clocks.
    Clocks,
    /// Memory, restarts and publishes with a million topics.
    Topics,
    /// Like `Topics`, but with millions of keyed records. Also measures cleaning after half of them are deleted.
    Keys,
    /// The memory of a million remembered ids, and of a million delayed messages.
    Delayed,
    /// Order by key, the backlog of a locked key, and many idle groups.
    Work,
    /// The last messages of one conversation among many.
    Conversations,
}

impl Row {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Latency => "latency",
            Self::Pipelined => "pipelined",
            Self::Parallel => "parallel",
            Self::Kilobyte => "kilobyte",
            Self::Large => "large",
            Self::Groups => "groups",
            Self::Jetstream => "jetstream",
            Self::Applications => "applications",
            Self::Subscribers => "subscribers",
            Self::History => "history",
            Self::Failover => "failover",
            Self::Silence => "silence",
            Self::Clocks => "clocks",
            Self::Topics => "topics",
            Self::Keys => "keys",
            Self::Delayed => "delayed",
            Self::Work => "work",
            Self::Conversations => "conversations",
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Jobs => "producers and workers of a queue, on each system in turn",
            Self::Latency => "256 B, 1 in flight",
            Self::Pipelined => "256 B, 256 in flight on one connection",
            Self::Parallel => "256 B, 4,096 in flight over 8 connections",
            Self::Kilobyte => "1 KiB, 1,024 in flight",
            Self::Large => "16 KiB, 64 in flight",
            Self::Groups => "one member of a consumer group",
            Self::Work => "order by key, the backlog of a locked key, and many idle groups",
            Self::Jetstream => {
                "NATS JetStream with three replicas, without and with fsync, and Wiber's NATS port"
            }
            Self::Applications => "eight jobs of a NATS client, on each system in turn",
            Self::Subscribers => "100 and 1,000 subscribers on one topic",
            Self::History => "many messages: reads, restarts, memory, publish speed afterwards",
            Self::Conversations => "the last messages of one conversation among many, after a restart",
            Self::Topics => "many topics: memory, restart, publish speed afterwards",
            Self::Keys => "many keyed records: memory, restart, publish speed afterwards, cleaning",
            Self::Delayed => "many remembered ids, and many delayed messages: memory",
            Self::Failover => {
                "the leader is killed or stopped: time until another node acknowledges a publish"
            }
            Self::Silence => "the leader freezes: time until another node acknowledges a publish",
            Self::Clocks => {
                "false clocks: time to synchronise, error bounds of cluster time, and whether they hold"
            }
        }
    }

    /// Returns the number of the row's session. A session is a group of rows that are measured on the same cluster.
    fn session(self) -> usize {
        match self {
            Self::Latency
            | Self::Pipelined
            | Self::Parallel
            | Self::Kilobyte
            | Self::Large
            | Self::Groups
            | Self::Subscribers => 0,
            Self::Jetstream => 1,
            Self::Failover | Self::Silence => 2,
            Self::Clocks => 3,
            Self::Topics => 4,
            // These rows are measured last, because they write the most data.
            Self::Keys => 5,
            Self::Work => 6,
            Self::Applications => 7,
            Self::Conversations => 9,
            Self::History => 10,
            Self::Delayed => 11,
            Self::Jobs => 8,
        }
    }
}

/// How much a run of the suite measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// A full run. The targets are set for this size.
    Full,
    /// A shorter run, to see the effect of a change.
    Quick,
    /// A run of a few seconds, to test the suite itself.
    Smoke,
}

impl Scale {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Quick => "quick",
            Self::Smoke => "smoke",
        }
    }
}

/// The rows that a run measures, and the message count or duration of each measurement.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    rows: Vec<Row>,
    pub(super) only: Vec<String>,
    /// Timeout for the whole run. After this time, the guard ends the process.
    pub(super) time_limit: Duration,
    pub(super) floor_write_bytes: usize,
    pub(super) latency_messages: u64,
    pub(super) messages: u64,
    pub(super) jobs: u64,
    pub(super) large_messages: u64,
    /// Time limit for each load in the benchmarks that measure speed.
    pub(super) load_limit: Duration,
    pub(super) history_messages: u64,
    pub(super) topics: u64,
    pub(super) conversations: u64,
    /// Whether the run writes enough keyed records for cleaning to start. They must fill several index segments.
    pub(super) cleans: bool,
    pub(super) pages: usize,
    pub(super) subscribers: usize,
    pub(super) subscribed_for: Duration,
    pub(super) kills: usize,
    pub(super) stops: usize,
    pub(super) silences: usize,
    /// How long the clocks may settle after the cluster starts. The suite then reads the clock error bounds of the idle
    /// nodes.
    pub(super) clocks_settle: Duration,
    pub(super) clocks_idle: Duration,
    pub(super) clocks_load: Duration,
    pub(super) clock_faults: usize,
    /// The number of records whose cluster times are compared.
    pub(super) stamps: usize,
    /// The number of times that each application workload is run on each system.
    pub(super) rounds: usize,
}

impl Plan {
    /// Plans the given rows, or all rows if `rows` is empty.
    pub(super) fn new(rows: &[Row], scale: Scale) -> Self {
        let rows = if rows.is_empty() {
            Row::value_variants()
        } else {
            rows
        };
        let full = Self {
            rows: rows.to_vec(),
            only: Vec::new(),
            time_limit: Duration::from_mins(90),
            floor_write_bytes: 1 << 30,
            latency_messages: 5_000,
            messages: 2_000_000,
            jobs: 100_000,
            large_messages: 40_000,
            load_limit: Duration::from_secs(15),
            history_messages: 10_000_000,
            topics: 1_000_000,
            conversations: 4_000,
            cleans: scale == Scale::Full,
            pages: 200,
            subscribers: 100,
            subscribed_for: Duration::from_secs(10),
            kills: 50,
            stops: 10,
            silences: 5,
            clocks_settle: Duration::from_mins(1),
            clocks_idle: Duration::from_secs(20),
            clocks_load: Duration::from_secs(10),
            clock_faults: 10,
            stamps: 300,
            rounds: 7,
        };
        match scale {
            Scale::Full => full,
            Scale::Quick => Self {
                time_limit: Duration::from_mins(45),
                floor_write_bytes: 128 << 20,
                latency_messages: 1_000,
                messages: 200_000,
                jobs: 40_000,
                large_messages: 5_000,
                load_limit: Duration::from_secs(10),
                history_messages: 200_000,
                topics: 100_000,
                conversations: 400,
                pages: 50,
                subscribed_for: Duration::from_secs(3),
                kills: 5,
                stops: 3,
                clocks_settle: Duration::from_secs(10),
                clocks_idle: Duration::from_secs(10),
                clocks_load: Duration::from_secs(5),
                clock_faults: 3,
                stamps: 90,
                rounds: 3,
                ..full
            },
            Scale::Smoke => Self {
                time_limit: Duration::from_mins(10),
                floor_write_bytes: 8 << 20,
                latency_messages: 50,
                messages: 5_000,
                jobs: 500,
                large_messages: 100,
                load_limit: Duration::from_secs(10),
                history_messages: 10_000,
                topics: 1_500,
                conversations: 10,
                pages: 5,
                subscribers: 5,
                subscribed_for: Duration::from_secs(1),
                kills: 1,
                stops: 1,
                silences: 1,
                clocks_settle: Duration::ZERO,
                clocks_idle: Duration::from_secs(1),
                clocks_load: Duration::from_millis(500),
                clock_faults: 1,
                stamps: 12,
                rounds: 1,
                ..full
            },
        }
    }

    /// Returns whether to run the workload `name` in the `jobs` or `conversations` benchmark. True if the filter `only`
    /// is empty, or if `name` contains one of the filter's strings.
    pub(super) fn has_load(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|text| name.contains(text))
    }

    /// The benchmarks to run, in the order of [`Row`]. Those that share a cluster form one group.
    pub(super) fn sessions(&self) -> Vec<Vec<Row>> {
        let all = Row::value_variants().iter().copied();
        let wanted: Vec<Row> = all.filter(|row| self.rows.contains(row)).collect();
        let sessions = (0..=11).map(|session| {
            wanted
                .iter()
                .copied()
                .filter(|row| row.session() == session)
                .collect()
        });
        sessions.filter(|rows: &Vec<Row>| !rows.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_that_share_a_cluster_are_measured_together() {
        let sessions = |rows: &[Row]| Plan::new(rows, Scale::Quick).sessions();
        assert_eq!(sessions(&[]).concat().len(), Row::value_variants().len());
        assert_eq!(
            sessions(&[Row::History, Row::Large, Row::Latency]),
            [vec![Row::Latency, Row::Large], vec![Row::History]]
        );
    }

    #[test]
    fn every_row_can_be_parsed_from_its_name() {
        for row in Row::value_variants() {
            assert_eq!(Row::from_str(row.name(), false), Ok(*row));
        }
    }
}
