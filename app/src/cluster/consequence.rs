//! Describes what a control would do to the cluster, for example "Leaves 1 of 3: no quorum." Pure functions.

use wiber_api::{
    node_state::ClusterSummary,
    service::NodeAction,
    view::NodeView,
    words::{count_word, join_with_and},
};
use wiber_protocol::status::{Outlook, Verdict};

/// The buttons of a node. Each function returns the action that its button offers in the node's current state, such as
/// Stop or Start. A button changes its action instead of disappearing, so that it keeps the focus.
pub const BUTTONS: &[fn(&NodeView) -> NodeAction] = &[
    |node| {
        if node.is_up() {
            NodeAction::Stop
        } else {
            NodeAction::Start
        }
    },
    |node| {
        if node.frozen {
            NodeAction::Resume
        } else {
            NodeAction::Freeze
        }
    },
    |_| NodeAction::Restart,
    |_| NodeAction::Kill,
];

/// The buttons in a row of the figure. The second one brings the node back, in whatever state it is.
pub const ROW_BUTTONS: &[fn(&NodeView) -> NodeAction] = &[
    |_| NodeAction::Kill,
    |node| match (node.frozen, node.is_up()) {
        (true, _) => NodeAction::Resume,
        (false, true) => NodeAction::Restart,
        (false, false) => NodeAction::Start,
    },
    |_| NodeAction::Stop,
    |node| {
        if node.frozen || !node.is_up() {
            NodeAction::Restart
        } else {
            NodeAction::Freeze
        }
    },
];

/// Returns whether `action` can be applied to `node`. A node that is down can only be started or restarted.
pub fn is_possible(action: NodeAction, node: &NodeView) -> bool {
    node.is_up() || matches!(action, NodeAction::Start | NodeAction::Restart)
}

/// Returns the label of the button for `action`.
pub fn button_label(action: NodeAction) -> &'static str {
    match action {
        NodeAction::Start => "start",
        NodeAction::Stop => "stop",
        NodeAction::Kill => "kill",
        NodeAction::Restart => "restart",
        NodeAction::Freeze => "freeze",
        NodeAction::Resume => "resume",
    }
}

/// Returns the label of the button while `action` is in progress.
pub fn progress_label(action: NodeAction) -> &'static str {
    match action {
        NodeAction::Start => "starting",
        NodeAction::Stop => "stopping",
        NodeAction::Kill => "killing",
        NodeAction::Restart => "restarting",
        NodeAction::Freeze => "freezing",
        NodeAction::Resume => "resuming",
    }
}

/// Describes in two or three sentences what `action` would do to `node` and to the cluster.
pub fn describe_consequence(action: NodeAction, node: &NodeView, summary: &ClusterSummary) -> String {
    let id = &node.id;
    if let (NodeAction::Start | NodeAction::Restart, Some(refusal)) = (action, &node.start_refusal) {
        return refusal.clone();
    }
    let after = || summary.quorum.without(id).verdict();
    let is_replaced = || summary.leader.as_ref() == Some(id) && after().outlook == Outlook::Electing;
    let leaves = || format!("Leaves {}", describe_remaining_voters(&after()));
    match action {
        _ if !is_possible(action, node) => format!("{id} does not run."),
        NodeAction::Start => describe_start_effect(id, summary),
        NodeAction::Restart if !node.is_up() => describe_start_effect(id, summary),
        NodeAction::Stop => {
            let leadership = if is_replaced() {
                ", hands leadership over"
            } else {
                ""
            };
            format!("SIGTERM: {id} flushes{leadership} and ends. {}", leaves())
        }
        NodeAction::Kill => {
            let election = if is_replaced() {
                " The others elect a new leader."
            } else {
                ""
            };
            format!("SIGKILL: {id} ends at once. {}{election}", leaves())
        }
        NodeAction::Freeze => format!(
            "SIGSTOP: {id} stands still, with its connections open. {}",
            leaves()
        ),
        NodeAction::Resume => format!("SIGCONT: {id} continues where it stood, and catches up."),
        NodeAction::Restart => {
            format!("Kills {id} and starts it again. It then replays its log and catches up.")
        }
    }
}

/// Describes what starting every stopped node would do.
pub fn consequence_of_start_all(summary: &ClusterSummary) -> String {
    if !summary.startable.is_empty() {
        return format!("Starts {}.", join_with_and(&summary.startable));
    }
    match summary.nodes.len() {
        count if count > summary.running.len() => "The stopped nodes cannot be started from here.".to_owned(),
        1 => "The only node is running.".to_owned(),
        count => format!("All {} nodes are running.", count_word(count)),
    }
}

/// Describes what stopping every node would do.
pub fn consequence_of_stop_all(summary: &ClusterSummary) -> String {
    format!(
        "SIGTERM: {} flush and end. No acknowledged message is lost.",
        join_with_and(&summary.running)
    )
}

/// Returns a sentence that says how many voters remain and whether the cluster still works.
fn describe_remaining_voters(after: &Verdict) -> String {
    let left = after.voters.iter().filter(|voter| voter.is_present()).count();
    let effect = match after.outlook {
        Outlook::NoMajority => ": no quorum",
        Outlook::DiskFull => ": no majority has disk space",
        Outlook::CatchingUp => ": publishes wait for a follower that is behind",
        outlook if outlook != Outlook::Unknown && after.may_fail == 0 => "; no further node may fail",
        _ => "",
    };
    format!("{left} of {}{effect}.", after.voters.len())
}

fn describe_start_effect(id: &str, summary: &ClusterSummary) -> String {
    if summary.lost.iter().all(|lost| lost != id) {
        return format!("Starts {id}, which has no vote in this cluster.");
    }
    let (with, size) = (summary.alive.len() + 1, summary.voters);
    if summary.has_quorum() {
        format!("Starts {id}, which then catches up. Makes {with} of {size}.")
    } else if summary.quorum.with(id).verdict().outlook != Outlook::NoMajority {
        format!("Starts {id}. Makes {with} of {size}: a majority.")
    } else if with >= summary.majority() {
        format!("Starts {id}. Makes {with} of {size}, but no quorum yet.")
    } else {
        format!(
            "Starts {id}. Makes {with} of {size}; a majority needs {}.",
            summary.majority()
        )
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use wiber_api::fixture::{cluster, cut_link, killed_node, live_node};

    fn consequence_text(action: NodeAction, nodes: &[NodeView], id: &str) -> String {
        let view = cluster(nodes);
        let node = view.node(id).cloned().unwrap_or_default();
        describe_consequence(action, &node, &ClusterSummary::of_nodes(&view.nodes))
    }

    #[test]
    fn a_cluster_of_three_survives_one_kill_and_not_two() {
        let nodes = [
            live_node("n1", Role::Follower, 7),
            live_node("n2", Role::Leader, 7),
            live_node("n3", Role::Follower, 7),
        ];
        assert_eq!(
            consequence_text(NodeAction::Kill, &nodes, "n2"),
            "SIGKILL: n2 ends at once. Leaves 2 of 3; no further node may fail. The others elect a new leader."
        );
        let nodes = [
            live_node("n1", Role::Follower, 7),
            live_node("n2", Role::Leader, 7),
            killed_node("n3", true),
        ];
        assert_eq!(
            consequence_text(NodeAction::Kill, &nodes, "n2"),
            "SIGKILL: n2 ends at once. Leaves 1 of 3: no quorum."
        );
    }

    #[test]
    fn a_follower_that_is_cut_off_is_no_spare() {
        let mut nodes = [
            live_node("n1", Role::Leader, 7),
            live_node("n2", Role::Follower, 7),
            live_node("n3", Role::Follower, 7),
        ];
        cut_link(&mut nodes, 0, "n3");
        assert!(consequence_text(NodeAction::Kill, &nodes, "n2").ends_with("Leaves 2 of 3: no quorum."));
        assert!(consequence_text(NodeAction::Kill, &nodes, "n1").ends_with("The others elect a new leader."));
    }

    #[test]
    fn a_leader_hands_over_only_if_a_majority_remains() {
        let nodes = [
            live_node("n1", Role::Follower, 7),
            live_node("n2", Role::Leader, 7),
            killed_node("n3", true),
        ];
        assert!(!consequence_text(NodeAction::Stop, &nodes, "n2").contains("hands leadership over"));
        let nodes = [
            live_node("n1", Role::Follower, 7),
            live_node("n2", Role::Leader, 7),
            live_node("n3", Role::Follower, 7),
        ];
        assert!(consequence_text(NodeAction::Stop, &nodes, "n2").contains("hands leadership over"));
    }

    #[test]
    fn starting_a_node_says_whether_that_makes_a_majority() {
        let alone = [
            live_node("n1", Role::Candidate, 7),
            killed_node("n2", true),
            killed_node("n3", true),
        ];
        assert_eq!(
            consequence_text(NodeAction::Start, &alone, "n2"),
            "Starts n2. Makes 2 of 3: a majority."
        );
        let none = [
            killed_node("n1", true),
            killed_node("n2", true),
            killed_node("n3", true),
        ];
        assert_eq!(
            consequence_text(NodeAction::Start, &none, "n2"),
            "Starts n2. Makes 1 of 3; a majority needs 2."
        );
    }

    #[test]
    fn a_node_that_the_gateway_cannot_start_says_why() {
        let mut nodes = [
            live_node("n1", Role::Leader, 7),
            killed_node("n2", true),
            killed_node("n3", true),
        ];
        nodes[1].start_refusal = Some("n2 runs on another machine.".into());
        assert_eq!(
            consequence_text(NodeAction::Start, &nodes, "n2"),
            "n2 runs on another machine."
        );
        let summary = ClusterSummary::of_nodes(&nodes);
        assert_eq!(consequence_of_start_all(&summary), "Starts n3.");
    }

    #[test]
    fn a_running_node_is_not_offered_a_start() {
        assert_eq!(BUTTONS[0](&killed_node("n1", true)), NodeAction::Start);
        assert_eq!(BUTTONS[0](&live_node("n1", Role::Follower, 1)), NodeAction::Stop);
        assert!(!is_possible(NodeAction::Kill, &killed_node("n1", true)));
    }
}
