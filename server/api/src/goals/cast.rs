//! Decides whether a scene is safe to play, and on which nodes. The page explains the decision, and the gateway enforces it.

use super::Scene;
use crate::{
    injected,
    node_state::ClusterSummary,
    view::{NodeView, ProcessState},
    words::join_with_and,
};

/// The nodes of a scene.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SceneNodes {
    pub leader: String,
    /// The node that the scene kills, freezes, cuts off or delays.
    pub target: String,
    pub voters: Vec<String>,
}

impl SceneNodes {
    /// Chooses the nodes for `scene`, or returns why the scene is unsafe for this cluster. Does not check whether the
    /// nodes allow faults, because the nodes refuse forbidden faults themselves.
    pub fn choose(scene: Scene, nodes: &[NodeView], chosen: Option<&str>) -> Result<Self, String> {
        let cluster = ClusterSummary::of_nodes(nodes);
        if cluster.running.is_empty() {
            return Err("No node is running.".to_owned());
        }
        if let Some(fault) = nodes.iter().flat_map(injected::faults_of).next() {
            return Err(format!("Heal all faults first: {}.", injected::describe(&fault)));
        }
        if cluster.voters < 3 {
            return Err("A scene needs a cluster of at least three nodes.".to_owned());
        }
        if !cluster.lost.is_empty() {
            return Err(format!(
                "A scene needs all nodes, also {}.",
                join_with_and(&cluster.lost)
            ));
        }
        let leader = cluster.leader.filter(|_| cluster.verdict.may_fail > 0);
        let leader = leader.ok_or("A scene needs a leader, and a cluster that can lose any one node.")?;
        let voters = cluster.alive;
        let target = voters.iter().find(|id| match (scene, chosen) {
            (Scene::Detection | Scene::Dedup, _) => **id == leader,
            (_, Some(chosen)) if scene.takes_node() => *id == chosen,
            _ => **id != leader,
        });
        let target = target
            .ok_or("The chosen node is not a voter of this cluster.")?
            .clone();
        let is_supervised = |node: &NodeView| {
            node.start_refusal.is_none()
                && matches!(node.process, ProcessState::Running { by_gateway: true, .. })
        };
        if !scene.needs_faults() && !nodes.iter().any(|node| node.id == target && is_supervised(node)) {
            return Err(format!(
                "This gateway did not start {target} or cannot start it again, so a scene leaves its process alone."
            ));
        }
        Ok(Self {
            leader,
            target,
            voters,
        })
    }

    /// Returns the voters without the target.
    pub fn other_voters(&self) -> Vec<&str> {
        let voters = self.voters.iter().map(String::as_str);
        voters.filter(|id| *id != self.target).collect()
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use crate::fixture::{cut_link, killed_node, live_node, unstarted_node};

    fn healthy_nodes() -> [NodeView; 3] {
        [
            live_node("n1", Role::Leader, 8),
            live_node("n2", Role::Follower, 8),
            live_node("n3", Role::Follower, 8),
        ]
    }

    #[test]
    fn only_two_scenes_take_the_chosen_node() {
        let targets = Scene::ALL_WITH_NAMES.map(|(_, scene)| {
            SceneNodes::choose(scene, &healthy_nodes(), Some("n3"))
                .unwrap()
                .target
        });
        assert_eq!(targets, ["n1", "n3", "n1", "n3", "n2"]);
        assert!(SceneNodes::choose(Scene::Reads, &healthy_nodes(), Some("n9")).is_err());
    }

    #[test]
    fn no_scene_plays_on_a_weakened_cluster() {
        let (mut short, mut bridged, mut frozen) = (healthy_nodes(), healthy_nodes(), healthy_nodes());
        short[2] = killed_node("n3", true);
        cut_link(&mut bridged, 1, "n3");
        frozen[1].frozen = true;
        for nodes in [&short, &bridged, &frozen, &["n1", "n2", "n3"].map(unstarted_node)] {
            for (name, scene) in Scene::ALL_WITH_NAMES {
                assert!(
                    SceneNodes::choose(scene, nodes, None).is_err(),
                    "{name}: {nodes:?}"
                );
            }
        }
    }

    #[test]
    fn a_process_of_another_supervisor_is_not_killed() {
        let mut nodes = healthy_nodes();
        nodes[0].process = ProcessState::Running {
            pid: 1,
            by_gateway: false,
        };
        assert!(
            SceneNodes::choose(Scene::Dedup, &nodes, None)
                .unwrap_err()
                .contains("did not start n1")
        );
        assert!(SceneNodes::choose(Scene::Reads, &nodes, Some("n1")).is_ok());
    }
}
