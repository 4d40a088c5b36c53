//! The diagram of the nodes and their network links. Each node is a hyperlink. Keyboard users select the arrows through the
//! panel.

use leptos::{ev::MouseEvent, prelude::*, web_sys::Element};
use leptos_router::hooks::use_navigate;
use wiber_api::{
    node_state::NodeState,
    view::NodeView,
    words::{NBSP, ahead_or_behind},
};
use wiber_protocol::status::FaultKind;

use super::{
    arrows::{self, HEIGHT, WIDTH},
    model::Model,
    studio::{Studio, selection_href},
};
use crate::{
    cluster::icons::state_icon,
    markup::markup_signal,
    pages::no_scroll_options,
    reactive::{derived, each_name, memo},
    ui::percent,
};

pub(super) fn diagram(studio: Studio) -> AnyView {
    let ids = memo(move || studio.model.read().nodes.clone());
    let svg = memo(move || arrows::svg(&studio.model.get(), &studio.selection.get()));
    let navigate = use_navigate();
    let select = move |event: MouseEvent| {
        let ids = ids.get_untracked();
        let link = event_target::<Element>(&event)
            .get_attribute("data-link")
            .unwrap_or_default();
        let mut ends = link
            .split(' ')
            .filter_map(|place| ids.get(place.parse::<usize>().ok()?));
        if let (Some(from), Some(to)) = (ends.next(), ends.next()) {
            navigate(&selection_href(from, to), no_scroll_options());
        }
    };
    view! {
        <div class="fault-diagram" role="group" aria-label="Nodes">
            <div class="fault-arrows" aria-hidden="true" on:click=select inner_html=markup_signal(move || svg.get())></div>
            {each_name(ids, move |id| node(studio, ids, id))}
        </div>
    }
    .into_any()
}

fn node(studio: Studio, ids: Memo<Vec<String>>, id: String) -> AnyView {
    let href = selection_href(&id, &id);
    let name = StoredValue::new(id.clone());
    let shown = move || studio.live.node(&name.get_value());
    let state = memo(move || NodeState::of(&shown()));
    let note = memo(move || node_caption(&shown(), &studio.model.read()));
    let centre = move || {
        let ids = ids.get();
        arrows::centre(
            ids.iter().position(|id| *id == name.get_value()).unwrap_or(0),
            ids.len(),
        )
    };
    view! {
        <a
            href=href
            data-noscroll=""
            class=derived(move || format!("fault-node {}", state.get().colour().class()))
            aria-current=derived(move || (studio.selection.read().node == name.get_value()).to_string())
            style:left=derived(move || percent(centre().0 / WIDTH * 100.0))
            style:top=derived(move || percent(centre().1 / HEIGHT * 100.0))
        >
            <span>{id}</span>
            <small>
                <b>{move || state_icon(state.get())}{derived(move || state.get().label().to_owned())}</b>
                <i>{note}</i>
            </small>
        </a>
    }
    .into_any()
}

/// Returns the text shown below a node's role: the node's disk and clock faults, followed by "hears no leader" if that
/// applies. If there is nothing to report, returns the node's term.
fn node_caption(node: &NodeView, model: &Model) -> String {
    let [disk, clock] =
        [FaultKind::Disk, FaultKind::Clock].map(|kind| model.fault_amount(kind, &node.id, None));
    let mut lines = Vec::new();
    if disk != 0 {
        lines.push(format!("disk +{disk}{NBSP}ms"));
    }
    if clock != 0 {
        lines.push(ahead_or_behind(clock.into()));
    }
    match node.live_status() {
        Some(status) if status.leader.is_none() => lines.push("hears no leader".to_owned()),
        Some(status) if lines.is_empty() => lines.push(format!("term {}", status.term)),
        _ => {}
    }
    lines.join("\n")
}
