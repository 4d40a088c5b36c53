//! The reports for a user with the right `monitor`. That right reveals names, ids, counts and addresses, but not the
//! contents of messages.

use std::{io, ops::RangeInclusive, sync::Arc};

use tokio::sync::watch;
use wiber_protocol::{
    config::NodeSpec,
    event::TraceEvent,
    gateway::UserOutage,
    group_report::{GroupList, GroupReport, TopicGroups},
    jobs::JobCounts,
    life::Life,
    log_page::{EntrySummary, LogPage},
    members::Members,
    overview::{Overview, OverviewQuery},
    queue_list::{QueueList, QueueQuery},
    status::{GroupStatus, NodeStatus, Role},
};
use wiber_state::{Key, QueueTotals};

use super::{AccessError, Session};
use crate::{
    observe::{counters::Counters, trace::TraceSubscription, troubles::Findings},
    refusal::Unavailable,
    rights::{ClusterRight, Forbidden, TopicRight},
};

/// The reports of a node, for a user who may monitor it.
#[derive(Clone)]
pub struct Report(Session);

impl Session {
    pub fn report(&self) -> Result<Report, Forbidden> {
        self.rights.check_cluster(ClusterRight::Monitor)?;
        Ok(Report(self.clone()))
    }

    /// Shows in the node's status that a gateway refuses all its users. Either of two rights is enough, so that a
    /// gateway can report that it lacks the other.
    pub fn note_user_outage(&self, outage: UserOutage) -> Result<(), AccessError> {
        (self.rights.check_topic(TopicRight::Publish, ">"))
            .or_else(|_| self.rights.check_cluster(ClusterRight::Monitor))?;
        self.broker
            .board
            .user_outages
            .lock()
            .insert(outage, tokio::time::Instant::now());
        Ok(())
    }

    /// Returns why this node is not ready for clients, or `None` if a majority answers and the disk accepts writes.
    /// Needs no right.
    pub async fn why_not_ready(&self) -> Option<String> {
        let longest = self.broker.source.ready_timeout();
        let ready = tokio::time::timeout(longest, self.broker.source.ready()).await;
        let late = |_| Some(format!("the node did not answer within {} s", longest.as_secs()));
        ready.map_or_else(late, Result::err)
    }
}

impl Report {
    pub fn session(&self) -> &Session {
        &self.0
    }

    /// Returns the node's name.
    pub fn node(&self) -> &str {
        self.0.broker.stamper().node()
    }

    pub fn status(&self) -> NodeStatus {
        self.0.broker.source.status()
    }

    /// Returns the status with up to 10,000 topics and every consumer group.
    pub fn status_with_all_topics(&self) -> NodeStatus {
        self.0.broker.source.status_with_all_topics()
    }

    /// Returns the consumer groups that have problems, as found by the last periodic check. That check can be a few
    /// seconds old.
    pub fn troubled_groups(&self) -> Arc<Findings> {
        self.0.broker.troubles.lock().clone()
    }

    /// Returns the number of rows of people in conversations.
    pub fn participant_count(&self) -> u64 {
        self.count(|state| state.topics.totals().participants + state.rooms.participant_count())
    }

    /// Returns the number of rooms, their participants and blocks, and its limit.
    pub fn room_rows(&self) -> [u64; 2] {
        [
            self.count(|state| state.rooms.row_count()),
            self.count(wiber_state::State::max_room_rows),
        ]
    }

    /// Returns whether `topic` is a room, or has been one.
    pub fn is_room(&self, topic: &str) -> bool {
        let replica = self.0.broker.replica.get();
        replica.is_some_and(|replica| replica.state.read().rooms.is_room(topic))
    }

    /// Returns how many conversations and rooms have messages that wait for their jobs.
    pub fn unannounced_count(&self) -> u64 {
        self.count(|state| state.app_queues.waiting_count())
    }

    fn count(&self, count: fn(&wiber_state::State) -> u64) -> u64 {
        self.0
            .broker
            .replica
            .get()
            .map_or(0, |replica| count(&replica.state.read()))
    }

    /// Returns the number of schedules whose runs are refused or overdue. Only the leader counts them.
    pub fn failing_schedules(&self) -> u64 {
        let failing = self
            .0
            .broker
            .replica
            .get()
            .and_then(|replica| replica.failing_schedules());
        failing.map_or(0, |(count, _)| count)
    }

    /// Returns the counts of a group's jobs, and whether it is paused. `None` before log format 3.
    pub fn group_job_counts(&self, group: &GroupStatus) -> Option<(JobCounts, bool)> {
        let (replica, key) = (
            self.0.broker.replica()?,
            Key::from_listed_name(group.topic.as_str(), &group.group),
        );
        let state = replica.state.read();
        let is_paused = state.consumers.get(&key)?.definition.settings.paused;
        Some((replica.job_counts(&state, &key)?, is_paused))
    }

    /// Returns each queue's cumulative counts and durations by job name.
    pub fn figure_totals(&self) -> Vec<QueueTotals> {
        let Some(replica) = self.0.broker.replica() else {
            return Vec::new();
        };
        let state = replica.state.read();
        let queues = state.queues_with_figures();
        queues
            .iter()
            .filter_map(|queue| state.figure_totals(queue))
            .collect()
    }

    /// Returns the role and the term, faster than [`Self::status`].
    pub fn role_and_term(&self) -> (Role, u64) {
        self.0.broker.source.role_and_term()
    }

    /// Returns a receiver that counts the changes of the status.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.0.broker.source.changed()
    }

    /// Returns a receiver that is notified when a log position moves. Its value is the newest flushed index.
    pub fn progress(&self) -> watch::Receiver<u64> {
        self.0.broker.source.progress()
    }

    pub fn cluster_us(&self) -> i64 {
        self.0.broker.source.cluster_us()
    }

    pub fn counters(&self) -> &Counters {
        self.0.broker.source.counters()
    }

    /// Subscribes to the trace, starting with the past events that are still in its ring buffer. Also returns the older
    /// role changes, which have dropped out of that buffer.
    pub fn trace(&self) -> (Vec<TraceEvent>, TraceSubscription) {
        let trace = self.0.broker.source.trace();
        (trace.earlier_roles(), trace.subscribe())
    }

    pub fn untraced_rpc_count(&self) -> u64 {
        self.0.broker.source.trace().rpcs_left_out()
    }

    pub fn has_warning(&self, name: &str) -> bool {
        self.0.broker.has_warning(name)
    }

    /// Returns the members as this node sees them, and the leader. The leader is `None` if it is unknown or is this
    /// node.
    pub fn members(&self) -> (Members, Option<NodeSpec>) {
        let operator = self.0.broker.operator();
        (operator.members(), operator.other_leader())
    }

    /// Describes the log entries and segments around an index.
    pub async fn log_page(&self, index: u64) -> io::Result<LogPage> {
        match self.0.broker.replica.get() {
            Some(replica) => replica.log_page(index).await,
            None => Ok(LogPage::default()),
        }
    }

    /// Returns the index of the newest entry that this node knows to be committed, once its log is open.
    pub fn commit_index(&self) -> Option<u64> {
        Some(
            self.0
                .broker
                .replica
                .get()?
                .log
                .committed()
                .map_or(0, |at| at.index),
        )
    }

    /// Describes a few entries of the log.
    pub async fn log_entries(&self, indexes: RangeInclusive<u64>) -> io::Result<Vec<EntrySummary>> {
        match self.0.broker.replica.get() {
            Some(replica) => replica.log_entries(indexes).await,
            None => Ok(Vec::new()),
        }
    }

    /// Ranks and searches all topics.
    pub async fn overview(&self, query: OverviewQuery) -> Result<Overview, Unavailable> {
        let broker = &self.0.broker;
        Ok(broker.overview(&*broker.serving_replica()?, query).await)
    }

    /// Lists the queues that match `query`, in ranked order.
    pub async fn queue_list(&self, query: &QueueQuery) -> Result<QueueList, Unavailable> {
        let broker = &self.0.broker;
        Ok(broker.queue_list(&*broker.serving_replica()?, query).await)
    }

    /// Lists the groups whose name or topic contains `filter`.
    pub async fn group_list(&self, filter: &str) -> Result<GroupList, Unavailable> {
        let broker = &self.0.broker;
        Ok(broker.group_list(&*broker.serving_replica()?, filter).await)
    }

    /// Describes all groups of a topic. If `group` is given, describes only that group, including its members and
    /// events. Message keys are hidden unless the user has the right to read the topic.
    pub async fn topic_groups(&self, topic: &str, group: Option<&str>) -> Result<TopicGroups, Unavailable> {
        let broker = &self.0.broker;
        let mut report = broker
            .topic_groups(&*broker.serving_replica()?, topic, group)
            .await;
        if self.0.check_reader(topic).is_err() {
            report.groups.iter_mut().for_each(GroupReport::hide_keys);
        }
        Ok(report)
    }

    /// Reports how each group has handled one message. The user needs the right to read `topic`, because the workers'
    /// errors can quote the message.
    pub async fn message_lifecycle(&self, topic: &str, offset: u64) -> Result<Life, AccessError> {
        let life = self
            .0
            .broker
            .serving_replica()?
            .message_history(topic, offset)
            .await;
        self.0.check_reader(topic)?;
        Ok(life)
    }
}
