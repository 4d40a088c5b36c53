//! Small icons beside words: one for each node state and one for each control.

use leptos::prelude::*;
use wiber_api::{node_state::NodeState, service::NodeAction};

/// The icon of a node state. The icons have different shapes, so that readers can tell them apart without colour.
/// Similar states share an icon, for example waiting and starting.
pub fn state_icon(state: NodeState) -> impl IntoView {
    let (path, class) = match state {
        NodeState::Leader => ("M6 .8 11.2 6 6 11.2.8 6Z", "solid"),
        NodeState::Deposed => ("M6 .8 11.2 6 6 11.2.8 6Z", "dashed"),
        NodeState::Follower => ("M6 1.6a4.4 4.4 0 1 0 .01 0Z", "line"),
        NodeState::Joining | NodeState::Learner => ("M6 1.6a4.4 4.4 0 1 0 .01 0ZM6 5.2v1.6", "dashed"),
        NodeState::Candidate => ("M6 1 11.2 10.6H.8Z", "dashed"),
        NodeState::Waiting | NodeState::Starting | NodeState::Repairing => {
            ("M6 1.6a4.4 4.4 0 1 0 .01 0ZM6 3.4V6l2 1.2", "line")
        }
        NodeState::Unresponsive => ("M1.5 6h1.5M5.2 6h1.6M9 6h1.5", "line"),
        NodeState::Frozen => ("M4 1.5v9M8 1.5v9", "line"),
        NodeState::Stopped => ("M2.2 2.2h7.6v7.6H2.2Z", "line"),
        NodeState::Failed | NodeState::NotMember | NodeState::OutOfService => {
            ("M1.5 1.5l9 9M10.5 1.5l-9 9", "line")
        }
    };
    view! {
        <svg class=format!("icon {class}") viewBox="0 0 12 12" aria-hidden="true" focusable="false">
            <path d=path />
        </svg>
    }
}

pub fn action_icon(action: NodeAction) -> impl IntoView {
    let path = match action {
        NodeAction::Start | NodeAction::Resume => "M2 1l6.5 4L2 9Z",
        NodeAction::Stop => "M1.5 1.5h7v7h-7Z",
        NodeAction::Restart => "M8.8 5A3.8 3.8 0 1 1 7.4 2M7.6 0v2.3H5.3",
        NodeAction::Freeze => "M3 1v8M7 1v8",
        NodeAction::Kill => "M1 1l8 8M9 1 1 9",
    };
    view! {
        <svg class="icon line" viewBox="0 0 10 10" aria-hidden="true" focusable="false">
            <path d=path />
        </svg>
    }
}
