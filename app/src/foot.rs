//! The footer of every page.

use leptos::prelude::*;
use wiber_api::view::NodeView;

use crate::{
    live::use_live,
    reactive::{derived, memo},
};

/// The Git commit of the gateway, provided as a context. The wasm does not contain the commit, so that it need not be
/// rebuilt for each commit.
#[derive(Clone, Copy)]
pub struct GatewayCommit(pub &'static str);

/// Lists the running nodes whose Git commit differs from `own`, the gateway's commit.
fn commit_mismatch_note(nodes: &[NodeView], own: &str) -> String {
    let mut builds: Vec<(&str, Vec<&str>)> = Vec::new();
    for node in nodes.iter().filter(|node| node.live) {
        let Some(status) = &node.status else { continue };
        let commit = status.commit.as_deref().unwrap_or("an older version");
        match builds.iter_mut().find(|(known, _)| *known == commit) {
            Some((_, ids)) => ids.push(&node.id),
            None if commit != own => builds.push((commit, vec![&node.id])),
            None => {}
        }
    }
    let clauses = builds.iter().map(|(commit, ids)| {
        let verb = if ids.len() == 1 { "runs" } else { "run" };
        format!("{} {verb} {commit}", wiber_api::words::join_with_and(ids))
    });
    clauses.collect::<Vec<_>>().join("; ")
}

/// Shortens an id of more than nine characters to its first four and last four characters.
fn shortened(id: &str) -> String {
    match (id.get(..4), id.get(id.len().saturating_sub(4)..)) {
        (Some(head), Some(tail)) if id.len() > 9 => format!("{head}…{tail}"),
        _ => id.to_owned(),
    }
}

/// The page footer. It also shows how many RPCs are missing from the trace, because the nodes record only a sample.
#[component]
pub fn Foot() -> impl IntoView {
    let live = use_live();
    let cluster = memo(move || {
        live.nodes()
            .iter()
            .find_map(|node| node.status.as_ref()?.cluster_id.map(|id| id.to_string()))
    });
    let left_out = memo(move || live.nodes().iter().map(|node| node.rpcs_left_out).sum::<u64>());
    // Use a function pointer instead of a closure, to keep the wasm file small. Each closure has its own type, so
    // `SharedValue::new_str` would be compiled once for this call and once for the call in `share_prefix`.
    let commit: fn() -> String = || {
        use_context()
            .map_or("", |GatewayCommit(commit)| commit)
            .to_owned()
    };
    let commit = SharedValue::new_str(commit).into_inner();
    let version = wiber_protocol::version_line(&commit);
    let others = memo(move || commit_mismatch_note(&live.nodes(), &commit));
    view! {
        <footer class="foot">
            <p>
                <span>"All figures come from the nodes’ own events."</span>
                <span hidden=move || cluster.get().is_none()>
                    "cluster "
                    <code title=move || cluster.get()>{derived(move || cluster.get().map(|id| shortened(&id)))}</code>
                </span>
                <span hidden=move || left_out.get() == 0>
                    <code>{derived(move || wiber_api::words::group_digits(left_out.get()))}</code>
                    " RPCs between nodes omitted from the trace by sampling"
                </span>
                <span>"Wiber "<code>{version}</code></span>
                <span hidden=move || others.get().is_empty()>{derived(move || others.get())}</span>
            </p>
        </footer>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::NodeStatus;

    use super::*;

    #[test]
    fn only_running_nodes_of_other_commits_are_named() {
        let node = |id: &str, commit: Option<&str>| NodeView {
            id: id.to_owned(),
            live: true,
            status: Some(NodeStatus {
                commit: commit.map(str::to_owned),
                ..NodeStatus::default()
            }),
            ..NodeView::default()
        };
        let never_seen = NodeView::default();
        let nodes = [
            node("n1", Some("aaaa")),
            node("n2", Some("bbbb")),
            node("n3", None),
            node("n4", None),
            NodeView {
                live: false,
                ..node("n5", None)
            },
            never_seen,
        ];
        assert_eq!(
            commit_mismatch_note(&nodes, "aaaa"),
            "n2 runs bbbb; n3 and n4 run an older version"
        );
        assert_eq!(commit_mismatch_note(&nodes[..1], "aaaa"), "");
    }
}
