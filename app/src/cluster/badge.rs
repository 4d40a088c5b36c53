//! A one-line summary of a node: its name, its role, and Kill and Restart buttons. Used outside the node's own row.

use leptos::prelude::*;
use wiber_api::{node_state::NodeState, service::NodeAction, view::NodeView};

use super::{controls::controls, facts::ClusterSignals, icons::state_icon};
use crate::{
    live::use_live,
    pages,
    reactive::{derived, memo},
};

const BUTTONS: &[fn(&NodeView) -> NodeAction] = &[
    |_| NodeAction::Kill,
    |node| {
        if node.is_up() {
            NodeAction::Restart
        } else {
            NodeAction::Start
        }
    },
];

/// Renders the badge of the node `id`.
pub fn node_badge(id: String, facts: ClusterSignals) -> AnyView {
    named_badge(id, facts, "Control")
}

/// Renders a badge whose form is called `<form_name> <id>`. Two forms on one page need different names.
pub fn named_badge(id: String, facts: ClusterSignals, form_name: &str) -> AnyView {
    let (live, id) = (use_live(), StoredValue::new(id));
    let node = memo(move || live.node(&id.get_value()));
    let state = memo(move || node.with(NodeState::of));
    let role = derived(move || state.get().label());
    view! {
        <div class="node-badge" data-node=id.get_value() data-role=role>
            <span class=derived(move || state.get().colour().class())>
                <a href=pages::node(&id.get_value())>{id.get_value()}</a>
                " "
                {move || state_icon(state.get())}
                {role}
            </span>
            {controls(id, node, facts, BUTTONS, form_name, None)}
        </div>
    }
    .into_any()
}
