//! The scenes of the tour: their texts and the events that they wait for. This module has no side effects.
//!
//! A URL can open any scene in any state of the cluster. So each scene first asks the user to set up its preconditions,
//! such as starting the nodes.

use wiber_api::{node_state::ClusterSummary, words::group_digits};

use crate::ui::glossary::Word;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scene {
    Start,
    Publish,
    KillLeader,
    LoseMajority,
    PublishInVain,
    Recover,
}

/// The observed state of the cluster and of the messages that this page has sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Observations {
    pub cluster: ClusterSummary,
    /// The offset of the newest message that this page sent and the cluster stored.
    pub stored: Option<u64>,
    pub has_unconfirmed: bool,
}

/// What a scene waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AwaitedEvent {
    Start,
    Publish,
    Kill(String),
    /// The scene waits for the cluster. The user has nothing to do.
    Wait(&'static str),
    /// The scene is over, with this result.
    Done(String),
}

impl Scene {
    pub(super) const ALL: [Self; 6] = [
        Self::Start,
        Self::Publish,
        Self::KillLeader,
        Self::LoseMajority,
        Self::PublishInVain,
        Self::Recover,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Start => "One log, one leader",
            Self::Publish => "Send a message",
            Self::KillLeader => "Kill the leader",
            Self::LoseMajority => "Lose the majority",
            Self::PublishInVain => "A message in doubt",
            Self::Recover => "Bring them back",
        }
    }

    /// Returns the scene's text, and one glossary term for each `[bracketed]` phrase in the text.
    pub(super) fn lesson(self) -> (&'static str, &'static [Word]) {
        match self {
            Self::Start => (
                "Each row is a real process with its own copy of one log. The nodes elect a [leader]: the first to get \
                 the [votes] of a majority. Its time in office is a [term], and every election starts a new one.",
                &[Word::Leader, Word::Vote, Word::Term],
            ),
            Self::Publish => (
                "The leader adds your message to its log as a new [entry], the last cell, and copies it to the others. \
                 Once a [majority] has it on disk, it is [committed]: the cell turns green, and you get an acknowledgement.",
                &[Word::Entry, Word::Majority, Word::Commit],
            ),
            Self::KillLeader => (
                "An acknowledged message survives its leader. A majority has it, and none of these nodes [votes] for a \
                 [candidate] that lacks it. So the leader of the next [term] has it too.",
                &[Word::Vote, Word::Candidate, Word::Term],
            ),
            Self::LoseMajority => (
                "A node cannot tell whether the others are dead or carry on behind a cut cable. So without a \
                 [majority] it commits nothing. This stops publishing for every client of this cluster.",
                &[Word::Majority],
            ),
            Self::PublishInVain => (
                "If the leader dies before the acknowledgement, nothing is promised: the next leader either has the \
                 message and [commits] it, or it is dropped. So the sender repeats it with the same id, and the \
                 cluster stores that id once.",
                &[Word::Commit],
            ),
            Self::Recover => (
                "A restarted node reads its log from disk. As soon as a [majority] runs, there is a leader again, and \
                 each [follower] gets the entries that it missed.",
                &[Word::Majority, Word::Follower],
            ),
        }
    }

    /// Returns the event that the scene is waiting for. `victim` is the node that the scene last told the user to kill.
    pub(super) fn step(self, seen: &Observations, victim: Option<&str>) -> AwaitedEvent {
        let cluster = &seen.cluster;
        let (term, can_start) = (cluster.term, !cluster.startable.is_empty());
        let leader = cluster.leader.as_deref().filter(|_| cluster.has_quorum());
        let is_minority =
            !cluster.has_quorum() && !cluster.alive.is_empty() && cluster.running.len() < cluster.nodes.len();
        match (self, leader) {
            (Self::KillLeader | Self::LoseMajority | Self::PublishInVain, _) if cluster.voters < 3 => {
                AwaitedEvent::Done("To try this, you need a cluster of at least three nodes.".into())
            }
            (Self::LoseMajority, _) if is_minority => AwaitedEvent::Done(format!(
                "With {} of {} nodes, nobody can win an election: it takes {} votes.",
                cluster.alive.len(),
                cluster.voters,
                cluster.majority()
            )),
            (Self::PublishInVain, _) if is_minority && seen.has_unconfirmed => AwaitedEvent::Done(
                "No acknowledgement came. The page kept your message, to send it again.".into(),
            ),
            (Self::PublishInVain, _) if is_minority => AwaitedEvent::Publish,
            (Self::Start | Self::Recover, _) if can_start => AwaitedEvent::Start,
            (_, None) if can_start && !cluster.has_quorum() => AwaitedEvent::Start,
            (_, None) => AwaitedEvent::Wait("Waiting for a majority to elect a leader."),
            (Self::Start, Some(leader)) => AwaitedEvent::Done(election_result_text(leader, seen)),
            (Self::Publish | Self::Recover, _) if seen.has_unconfirmed => {
                AwaitedEvent::Wait("Waiting for the acknowledgement.")
            }
            (Self::Publish, _) => seen.stored.map_or(AwaitedEvent::Publish, |offset| {
                AwaitedEvent::Done(format!(
                    "A majority stored your message at offset {}.",
                    group_digits(offset)
                ))
            }),
            (Self::KillLeader, Some(leader)) if victim.is_some_and(|victim| victim != leader) => {
                AwaitedEvent::Done(election_result_text(leader, seen))
            }
            (Self::KillLeader, _) if cluster.verdict.may_fail == 0 && can_start => AwaitedEvent::Start,
            (Self::KillLeader, _) if cluster.verdict.may_fail == 0 => {
                AwaitedEvent::Wait("Waiting for the other nodes.")
            }
            (Self::Recover, _) if !cluster.lost.is_empty() => {
                AwaitedEvent::Wait("Waiting for the other nodes.")
            }
            (Self::Recover, Some(leader)) => {
                let message = seen.stored.map(|offset| {
                    format!(
                        " Your message is stored once, at offset {}.",
                        group_digits(offset)
                    )
                });
                AwaitedEvent::Done(format!(
                    "All nodes run, and {leader} won term {term}.{}",
                    message.unwrap_or_default()
                ))
            }
            (Self::KillLeader | Self::LoseMajority | Self::PublishInVain, Some(leader)) => {
                AwaitedEvent::Kill(leader.to_owned())
            }
        }
    }
}

fn election_result_text(leader: &str, seen: &Observations) -> String {
    let term = seen.cluster.term;
    format!("{leader} became the leader of term {term}, because a majority voted for it.")
}

impl AwaitedEvent {
    pub(super) fn instruction_text(&self) -> String {
        match self {
            Self::Start => "Start the nodes that do not run.".to_owned(),
            Self::Publish => "Write a message and press Publish.".to_owned(),
            Self::Kill(id) => format!("{id} leads. Press kill in its row."),
            Self::Wait(words) => (*words).to_owned(),
            Self::Done(result) => result.clone(),
        }
    }

    /// Returns the CSS selector of the button that the user has to press.
    pub(super) fn button(&self) -> Option<String> {
        match self {
            Self::Start => Some(".start-all".to_owned()),
            Self::Publish => Some(".say button".to_owned()),
            Self::Kill(id) => Some(format!(".node[data-node=\"{id}\"] .kill")),
            Self::Wait(_) | Self::Done(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use wiber_api::{
        fixture::{cut_link, killed_node, live_node, unstarted_node},
        view::NodeView,
    };

    fn step(scene: Scene, nodes: &[NodeView], victim: Option<&str>) -> AwaitedEvent {
        scene.step(
            &Observations {
                cluster: ClusterSummary::of_nodes(nodes),
                ..Observations::default()
            },
            victim,
        )
    }

    #[test]
    fn every_scene_first_starts_a_stopped_cluster() {
        for scene in Scene::ALL {
            assert_eq!(
                step(scene, &["n1", "n2", "n3"].map(unstarted_node), None),
                AwaitedEvent::Start
            );
        }
    }

    #[test]
    fn the_leader_is_killed_only_if_the_others_can_elect_a_new_one() {
        let two = [
            live_node("n1", Role::Leader, 8),
            live_node("n2", Role::Follower, 8),
            killed_node("n3", true),
        ];
        assert_eq!(step(Scene::KillLeader, &two, None), AwaitedEvent::Start);
        assert!(matches!(
            step(Scene::KillLeader, &two, Some("n3")),
            AwaitedEvent::Done(_)
        ));
        let mut bridged = [two[0].clone(), two[1].clone(), live_node("n3", Role::Follower, 8)];
        cut_link(&mut bridged, 1, "n3");
        assert_eq!(step(Scene::KillLeader, &bridged, None).button(), None);
    }

    #[test]
    fn every_bracket_of_a_lesson_has_its_term() {
        for (text, words) in Scene::ALL.map(Scene::lesson) {
            assert_eq!(text.matches('[').count(), words.len(), "{text}");
        }
    }
}
