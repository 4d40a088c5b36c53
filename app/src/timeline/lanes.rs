//! Computes the lanes of the timeline: one line for each node, whose style shows the node's role over time. The
//! functions have no side effects.

use wiber_protocol::{
    event::{EventKind, Leg, RpcKind, TraceEvent},
    status::Role,
};

use super::tell::role_in;

/// A node counts as silent if it records no event for this many microseconds while other nodes keep recording events.
const SILENT_US: i64 = 1_500_000;

/// A node and its current state, as the gateway sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lane {
    pub name: String,
    /// The Raft id in the node's data directory; `None` if it is not known.
    pub raft_id: Option<String>,
    /// The node's current role; `None` if the node is not live, or if the diagram shows the past.
    pub role: Option<Role>,
    /// Whether the gateway receives the node's events.
    pub alive: bool,
    /// Whether the node runs without taking part in the cluster: it is not a member, or it is out of service.
    pub is_outside: bool,
    /// Whether the gateway has dropped some of the node's events. If so, a message without a receive event was not
    /// necessarily lost.
    pub is_thinned: bool,
}

/// Returns the pairs of Raft id and node name, for all nodes whose Raft id is known.
pub fn names(lanes: &[Lane]) -> Vec<(String, String)> {
    lanes
        .iter()
        .filter_map(|lane| Some((lane.raft_id.clone()?, lane.name.clone())))
        .collect()
}

/// The state of a node in one section of its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LaneState {
    /// The process runs, and the node has this role.
    Running(Role),
    /// The process runs, but the role is not known from any event.
    Unknown,
    /// The process runs but takes no part in the cluster.
    Outside,
    /// The node records no events. It may have stopped, or be frozen.
    Silent,
    /// The process does not run.
    Down,
}

impl LaneState {
    pub fn class(self) -> &'static str {
        match self {
            Self::Running(role) => role.as_str(),
            Self::Unknown => "unknown",
            Self::Outside => "outside",
            Self::Silent | Self::Down => "down",
        }
    }

    /// Returns the text that stands below the node's name for this state.
    pub fn word(self) -> &'static str {
        match self {
            Self::Running(role) => role.as_str(),
            Self::Unknown => "role unknown",
            Self::Silent => "no events",
            Self::Outside => "takes no part",
            Self::Down => "not running",
        }
    }
}

/// A section of a lane, from pixel `from` to pixel `to`. The node's state is constant within a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneSection {
    pub from: i64,
    pub to: i64,
    pub state: LaneState,
}

/// Splits the lane from `left` to `right` into sections, starting a new section whenever the node's state changes.
/// `known` must contain the events of all nodes in time order, including events that are not drawn.
pub fn lane_sections(
    lane: &Lane,
    known: &[&TraceEvent],
    x_of: &dyn Fn(&TraceEvent) -> i64,
    (left, right): (i64, i64),
) -> Vec<LaneSection> {
    let mut changes = vec![(left, LaneState::Unknown)];
    let mut last: Option<&TraceEvent> = None;
    // Whether another node became the leader after this node's last event.
    let mut missed_election = false;
    for &event in known {
        let new_role = event
            .detail
            .as_deref()
            .filter(|_| event.kind == EventKind::Role)
            .and_then(role_in);
        if event.node != lane.name {
            missed_election |= new_role == Some(Role::Leader);
            continue;
        }
        if let Some(last) = last.filter(|last| last.epoch != event.epoch) {
            changes.push((x_of(last), LaneState::Down));
            changes.push((x_of(event), LaneState::Unknown));
        }
        changes.extend(new_role.map(|role| (x_of(event), LaneState::Running(role))));
        fill_unknown(&mut changes, implied_role(event, lane));
        (last, missed_election) = (Some(event), false);
    }
    let is_recent = last
        .zip(known.last())
        .is_some_and(|(last, newest)| newest.corrected_us - last.corrected_us < SILENT_US);
    if !lane.alive {
        changes.push((last.map_or(left, x_of), LaneState::Down));
    } else if lane.role.is_none() && (missed_election || !is_recent) {
        changes.push((last.map_or(left, x_of), LaneState::Silent));
    }
    fill_unknown(&mut changes, lane.role);
    let mut stretches: Vec<LaneSection> = Vec::new();
    for (place, (from, state)) in changes.iter().enumerate() {
        // If the node's clock jumped back, the next section can start before the current section. The current section
        // then gets zero width and is left out.
        let to = changes.get(place + 1).map_or(right, |next| next.0).max(*from);
        match stretches.last_mut() {
            Some(before) if before.state == *state => before.to = to,
            _ if to > *from => stretches.push(LaneSection {
                from: *from,
                to,
                state: *state,
            }),
            _ => {}
        }
    }
    stretches
}

/// If the role in the last section is unknown, sets it to `role`.
fn fill_unknown(changes: &mut [(i64, LaneState)], role: Option<Role>) {
    if let (Some((_, state @ LaneState::Unknown)), Some(role)) = (changes.last_mut(), role) {
        *state = LaneState::Running(role);
    }
}

/// Infers the node's role from a message. For example, only a leader sends appends and heartbeats.
fn implied_role(event: &TraceEvent, lane: &Lane) -> Option<Role> {
    let rpc = event.rpc.as_ref()?;
    let is_from_leader = rpc.leg == Leg::Request && matches!(rpc.kind, RpcKind::Append | RpcKind::Heartbeat);
    is_from_leader.then_some(match (event.kind, lane.role) {
        (EventKind::Send, _) => Role::Leader,
        (_, Some(Role::Learner)) => Role::Learner,
        _ => Role::Follower,
    })
}

#[cfg(test)]
mod tests {
    use super::{super::sample::*, *};

    fn states(lane: &Lane, events: &[TraceEvent]) -> Vec<LaneState> {
        let drawn: Vec<&TraceEvent> = events.iter().collect();
        let stretches = lane_sections(lane, &drawn, &|event| event.corrected_us, (0, i64::MAX));
        assert!(
            stretches.windows(2).all(|pair| pair[0].to <= pair[1].from),
            "{stretches:?}"
        );
        stretches.into_iter().map(|stretch| stretch.state).collect()
    }

    fn lane(name: &str, role: Option<Role>, alive: bool) -> Lane {
        Lane {
            name: name.into(),
            raft_id: None,
            role,
            alive,
            ..Lane::default()
        }
    }

    #[test]
    fn an_election_changes_the_lane_of_the_candidate() {
        let mut sample = Sample::default();
        sample.mark("n2", EventKind::Apply);
        sample.election("n2", &["n1", "n3"]);
        sample.mark("n2", EventKind::Append);
        let events = sample.events();
        assert_eq!(
            states(&lane("n2", Some(Role::Leader), true), &events),
            [
                LaneState::Unknown,
                LaneState::Running(Role::Candidate),
                LaneState::Running(Role::Leader)
            ]
        );
        assert_eq!(
            states(&lane("n1", Some(Role::Follower), true), &events),
            [LaneState::Running(Role::Follower)]
        );
    }

    #[test]
    fn a_stopped_node_is_down_after_its_last_event() {
        let mut sample = Sample::default();
        sample.mark("n1", EventKind::Append);
        sample.mark("n1", EventKind::Append);
        sample.publish("n2", "n2", 1);
        let events: Vec<TraceEvent> = sample
            .events()
            .into_iter()
            .filter(|event| event.node != "n1" || event.seq < 3)
            .collect();
        assert_eq!(
            states(&lane("n1", None, false), &events),
            [LaneState::Unknown, LaneState::Down]
        );
        assert_eq!(states(&lane("n9", None, false), &events), [LaneState::Down]);
    }

    #[test]
    fn a_restarted_node_is_down_between_its_two_runs() {
        let mut sample = Sample::default();
        for _ in 0..6 {
            sample.mark("n1", EventKind::Append);
        }
        let mut events = sample.events();
        for event in &mut events[3..] {
            event.epoch += 1;
        }
        assert_eq!(
            states(&lane("n1", Some(Role::Follower), true), &events),
            [
                LaneState::Unknown,
                LaneState::Down,
                LaneState::Running(Role::Follower)
            ]
        );
    }

    #[test]
    fn a_past_leader_is_known_by_its_heartbeats_and_ends_with_them() {
        let mut sample = Sample::default();
        sample.heartbeats("n1", 1);
        sample.election("n2", &["n3"]);
        assert_eq!(
            states(&lane("n1", None, true), &sample.events()),
            [LaneState::Running(Role::Leader), LaneState::Silent]
        );
    }
}
