//! The row of one node: its name and state, its log, its clock, its latencies and its controls.

use leptos::prelude::*;
use wiber_api::{
    injected,
    node_state::NodeState,
    view::{NodeView, ProcessState},
    words::{address, count_with_noun, duration, join_with_and},
};
use wiber_protocol::status::{FaultKind, Formation, Standing};

use super::{
    controls::NodeControls,
    facts::ClusterSignals,
    figure::{
        LogFigure,
        axis::{Axis, status_if_formed},
    },
    icons::state_icon,
    scales::{ClockCell, LatencyCell},
};
use crate::{
    live::use_live,
    pages,
    past::{href_unless_recording, unless_in_recording, use_recording},
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    ui::{
        glossary::{Word, explained},
        stale::pausable_memo,
    },
};

#[component]
pub fn NodeRow(#[prop(into)] id: String, facts: ClusterSignals) -> impl IntoView {
    let live = use_live();
    let id = StoredValue::new(id);
    let node = memo(move || live.node(&id.get_value()));
    let state = memo(move || node.with(NodeState::of));
    let details = memo(move || node.with(|node| facts.axis.with(|axis| details(node, axis.as_ref()))));
    let names =
        memo(move || details.with(|details| details.iter().map(|(name, _)| (*name).to_owned()).collect()));
    let age = pausable_memo(live, move || {
        let heard_at_ms = node.with(|node| node.status_at_ms.filter(|_| !node.live && node.status.is_some()));
        heard_at_ms.map_or_else(String::new, |at_ms| {
            format!(
                "as of {} ago",
                coarse_duration_text(u64::try_from(live.now_ms() - at_ms).unwrap_or(0))
            )
        })
    });
    let no_log = memo(move || {
        node.with(|node| status_if_formed(node).is_none())
            .then(|| node.with(no_log_text))
    });
    view! {
        <article
            class="row node"
            class:ghost=move || node.with(|node| !node.live)
            data-node=id.get_value()
            data-role=move || state.get().label()
            aria-label=move || format!("{}, {}", id.get_value(), state.get().label())
        >
            <div class="who">
                <h3>
                    <a class=move || format!("name {}", state.get().colour().class()) href=href_unless_recording(pages::node(&id.get_value()))>
                        {id.get_value()}
                    </a>
                    " "
                    <span class=move || format!("role {}", state.get().colour().class())>
                        {move || state_icon(state.get())}
                        {derived(move || state.get().label())}
                    </span>
                </h3>
                <dl>{each_name(names, move |name| detail(name, details))}</dl>
            </div>
            <div class="figure-cell">
                <LogFigure node axis=facts.axis />
                <p class="no-log" hidden=move || no_log.get().is_none()>
                    {no_log}
                </p>
            </div>
            <ClockCell node outvoted=facts.outvoted />
            <LatencyCell node slow_disks=facts.slow_disks />
            <p class="last-known small">
                <span class=derived(move || state.get().colour().class())>{memo(move || node.with(exit_reason))}</span>
                <i>{age}</i>
            </p>
            {unless_in_recording(&|| view! { <NodeControls id node facts /> }.into_any())}
            {use_recording().and_then(|past| past.row_note).map(|note| note.run(id.get_value()))}
            {fault_note(node)}
        </article>
    }
    .into_any()
}

/// Lists the node's injected faults, with a link to the fault studio. A freeze is left out, because the node's role
/// already shows it.
fn fault_note(node: Memo<NodeView>) -> AnyView {
    let text = memo(move || {
        let mut faults = node.with(injected::faults_of);
        faults.retain(|fault| fault.kind != FaultKind::Freeze);
        join_with_and(&faults.iter().map(injected::describe).collect::<Vec<_>>())
    });
    let href = prefixed(&format!("/faults?node={}", node.read_untracked().id));
    view! {
        <a class="fault-note alarm small" href=href_unless_recording(href) hidden=move || text.read().is_empty()>"Injected: "{text}</a>
    }
    .into_any()
}

/// A name and a value in the list beside a node's name, for example the node's address.
type Detail = (&'static str, String);

fn detail(name: String, details: Memo<Vec<Detail>>) -> AnyView {
    let label = if name == "term" {
        explained(Word::Term, &name)
    } else {
        name.clone().into_any()
    };
    let text =
        memo(move || details.with(|details| Some(details.iter().find(|detail| detail.0 == name)?.1.clone())));
    view! { <div><dt>{label}</dt><dd>{text}</dd></div> }.into_any()
}

/// Formats a duration. Omits the seconds if the duration is a minute or more, so that an idle page rarely changes.
pub(crate) fn coarse_duration_text(ms: u64) -> String {
    match ms / 60_000 {
        minutes @ 1..60 => count_with_noun(minutes, "min", "min"),
        _ => duration(ms),
    }
}

/// Returns the list of values beside a node's name.
fn details(node: &NodeView, axis: Option<&Axis>) -> Vec<Detail> {
    let mut details = Vec::new();
    if !node.live && node.standing == Standing::NotMember {
        details.push(("member", "no".to_owned()));
    }
    let Some(status) = &node.status else {
        details.push(("at", address(&node.host, node.port)));
        return details;
    };
    match &status.formation {
        Formation::Waiting { missing } if node.live => {
            let missing = if missing.is_empty() {
                "the other nodes".to_owned()
            } else {
                join_with_and(missing)
            };
            details.push(("waits", format!("for {missing}")));
        }
        Formation::Joining if node.live => details.push(("waits", "to join the cluster".into())),
        _ => {
            details.push(("term", status.term.to_string()));
            details.push(match &status.voted_for {
                Some(id) if *id == node.id => ("voted", "for itself".to_owned()),
                // Say "follows" instead of "voted for", because a node stores the leader as its vote even if it missed
                // the election or voted for another candidate.
                Some(id) if status.leader.as_ref() == Some(id) => ("follows", id.clone()),
                Some(id) => ("voted", format!("for {id}")),
                None => ("voted", "for nobody".to_owned()),
            });
        }
    }
    if let (Some(axis), Some(log), true) = (axis, status_if_formed(node), node.takes_part())
        && NodeState::of(node) != NodeState::Leader
    {
        let behind = axis.reference.entries_behind(log);
        details.push(("behind", count_with_noun(behind, "entry", "entries")));
    }
    if node.live {
        details.push(("up", coarse_duration_text(status.uptime_ms)));
    }
    details
}

fn exit_reason(node: &NodeView) -> Option<String> {
    match &node.process {
        ProcessState::Exited { how, .. } => Some(how.clone()),
        ProcessState::Stopped | ProcessState::Starting { .. } | ProcessState::Running { .. } => None,
    }
}

/// Returns the text that is shown instead of the log's state if the node has no log yet.
fn no_log_text(node: &NodeView) -> String {
    match NodeState::of(node) {
        NodeState::Waiting => "Empty log: no cluster has formed yet.".to_owned(),
        NodeState::Joining => "Empty log: the node is waiting to join the cluster.".to_owned(),
        NodeState::Starting => "The node is opening its log.".to_owned(),
        NodeState::Repairing => {
            format!(
                "Damaged log. The page of {} says what it waits for, and the way out.",
                node.id
            )
        }
        NodeState::Stopped if node.began_idle => "Its log appears here once it runs.".to_owned(),
        _ => format!("No status from {} yet.", node.id),
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use wiber_api::fixture::{at_positions, killed_node, live_node, unstarted_node};

    #[test]
    fn a_follower_shows_its_lag_and_a_leader_does_not() {
        let leader = at_positions(live_node("n2", Role::Leader, 7), [100; 4]);
        let follower = at_positions(live_node("n1", Role::Follower, 7), [89; 4]);
        let axis = Axis::from_nodes(&[leader.clone(), follower.clone()]);
        assert!(details(&follower, axis.as_ref()).contains(&("behind", "11\u{a0}entries".into())));
        assert!(
            details(&leader, axis.as_ref())
                .iter()
                .all(|(name, _)| *name != "behind")
        );
    }

    #[test]
    fn a_dead_node_shows_its_exit_and_no_uptime() {
        let shown = details(&killed_node("n3", false), None);
        assert_eq!(
            exit_reason(&killed_node("n3", false)).as_deref(),
            Some("killed (SIGKILL)")
        );
        assert!(shown.iter().all(|(name, _)| *name != "up" && *name != "behind"));
    }

    #[test]
    fn a_node_without_a_status_shows_its_address() {
        assert_eq!(
            details(&unstarted_node("n1"), None),
            [("at", "127.0.0.1:7001".to_owned())]
        );
    }

    #[test]
    fn a_waiting_node_shows_the_missing_nodes_and_no_term() {
        let mut node = live_node("n1", Role::Learner, 0);
        if let Some(status) = &mut node.status {
            status.formation = Formation::Waiting {
                missing: vec!["n3".into()],
            };
        }
        let shown = details(&node, None);
        assert_eq!(shown[0], ("waits", "for n3".to_owned()));
        assert!(shown.iter().all(|(name, _)| *name != "term"));
    }
}
