//! The controls of the diagram. Each choice is a link to the changed address, so it also works without wasm.

use std::sync::Arc;

use leptos::{ev::MouseEvent, prelude::*};

use super::{
    address::{Address, Moment},
    export::Format,
    filter::{Layer, toggle},
    scale::Axis,
    state::State,
};
use crate::{
    prefix::prefixed,
    reactive::{derived, each_name, memo},
};

/// Maximum number of topics that the topic field suggests.
const SUGGESTED_TOPICS: usize = 20;

type Change = Arc<dyn Fn(&mut Address) + Send + Sync>;

/// Renders a link that applies `change` to the address. The link is underlined while `is_on` is true.
pub fn choice(state: State, label: &str, is_on: Signal<bool>, change: Change) -> AnyView {
    let change = StoredValue::new(change);
    let href = derived(move || {
        if state.is_recorded {
            return "#timeline".to_owned();
        }
        let mut address = state.settled.get();
        change.get_value()(&mut address);
        prefixed(&address.path())
    });
    let choose = move |event: MouseEvent| {
        if !(event.ctrl_key() || event.meta_key() || event.shift_key()) {
            event.prevent_default();
            state.change(&*change.get_value());
        }
    };
    view! {
        <a class="tab" href=href aria-current=move || is_on.get().then_some("true") on:click=choose>
            {label.to_owned()}
        </a>
    }
    .into_any()
}

/// Renders a button that is styled as plain text.
pub fn action(label: Signal<String>, act: Box<dyn Fn() + Send>) -> AnyView {
    view! { <button type="button" class="word needs-wasm" on:click=move |_| act()>{label}</button> }
        .into_any()
}

fn group(name: &'static str, members: Vec<AnyView>) -> AnyView {
    view! {
        <div role="group" aria-label=name>
            <span class="k" aria-hidden="true">{name}</span>
            {members}
        </div>
    }
    .into_any()
}

fn bar(groups: Vec<AnyView>) -> AnyView {
    view! { <div class="bar">{groups}</div> }.into_any()
}

/// The rows of controls above the diagram.
pub fn control_bars(state: State) -> AnyView {
    let axes = Axis::ALL.map(|axis| {
        let is_on = derived(move || state.address.read().axis == axis);
        choice(
            state,
            axis.name(),
            is_on,
            Arc::new(move |address| address.axis = axis),
        )
    });
    let layers = Layer::ALL.map(|layer| {
        let is_on = derived(move || !state.address.read().filter.hidden_layers.contains(&layer));
        choice(
            state,
            layer.name(),
            is_on,
            Arc::new(move |address| toggle(&mut address.filter.hidden_layers, layer)),
        )
    });
    let (axes, layers) = (group("axis", axes.into()), group("show", layers.into()));
    if state.is_small {
        return bar(vec![pause(state), axes, layers]);
    }
    vec![
        bar(vec![
            pause(state),
            earlier_later_links(state),
            event_step_buttons(state),
            zoom(state),
            axes,
        ]),
        bar(vec![layers, nodes(state), topic(state), exports(state)]),
    ]
    .into_any()
}

fn pause(state: State) -> AnyView {
    if state.is_recorded {
        return ().into_any();
    }
    let label = derived(move || if state.is_live.get() { "pause" } else { "go live" }.to_owned());
    let switch = move || {
        if state.is_live.get_untracked() {
            state.pause();
        } else {
            state.go_live();
        }
    };
    view! { <div class="go">{action(label, Box::new(switch))}</div> }.into_any()
}

/// Renders the links "earlier" and "later". Each link moves the event at one edge of the diagram to the middle.
fn earlier_later_links(state: State) -> AnyView {
    let links = [("‹ earlier", true), ("later ›", false)].map(|(label, is_back)| {
        let change = move |address: &mut Address| {
            let figure = state.figure.read();
            if let Some(edge) = if is_back {
                figure.spots.first()
            } else {
                figure.spots.last()
            } {
                address.at = Some(Moment::Exact {
                    us: edge.event.corrected_us,
                });
                address.selected = None;
            }
        };
        choice(state, label, false.into(), Arc::new(change))
    });
    group("move", links.into())
}

fn event_step_buttons(state: State) -> AnyView {
    let buttons = [("previous", -1), ("next", 1)]
        .map(|(label, events)| action(label.into(), Box::new(move || state.step(events))));
    group("event", buttons.into())
}

fn zoom(state: State) -> AnyView {
    let level = derived(move || format!("{}%", state.address.read().zoom));
    group(
        "zoom",
        vec![
            choice(state, "out", false.into(), Arc::new(Address::zoom_out)),
            view! { <span class="m zoom-level">{level}</span> }.into_any(),
            choice(state, "in", false.into(), Arc::new(Address::zoom_in)),
        ],
    )
}

fn nodes(state: State) -> AnyView {
    let links = each_name(memo(move || state.live().node_ids()), move |name| {
        let id = StoredValue::new(name.clone());
        let is_on = derived(move || {
            !state
                .address
                .read()
                .filter
                .hidden_nodes
                .contains(&id.read_value())
        });
        choice(
            state,
            &name,
            is_on,
            Arc::new(move |address| toggle(&mut address.filter.hidden_nodes, id.get_value())),
        )
    });
    group("nodes", vec![links])
}

fn topic(state: State) -> AnyView {
    let topic = memo(move || state.address.read().filter.topic.clone());
    let choose = move |event| {
        let name = event_target_value(&event);
        state.change(&|address| name.trim().clone_into(&mut address.filter.topic));
    };
    let seen = RwSignal::new(Vec::<String>::new());
    let suggest = move |_| {
        let mut seen = seen.write();
        for name in state
            .figure
            .read_untracked()
            .events()
            .filter_map(|event| event.topic.as_ref())
        {
            if !seen.contains(name) {
                seen.insert(0, name.clone());
                seen.truncate(SUGGESTED_TOPICS);
            }
        }
    };
    let options = each_name(memo(move || seen.get()), |name| {
        view! { <option value=name></option> }.into_any()
    });
    view! {
        <div class="needs-wasm">
            <label class="k" for="timeline-topic">"topic"</label>
            <input id="timeline-topic" list="timeline-topics" placeholder="all" prop:value=topic on:change=choose on:focus=suggest />
            <datalist id="timeline-topics">{options}</datalist>
        </div>
    }
    .into_any()
}

fn exports(state: State) -> AnyView {
    #[cfg(feature = "hydrate")]
    let download = super::browser::download;
    #[cfg(not(feature = "hydrate"))]
    let download = |_: State, _: Format| ();
    let formats = [
        ("JSON", Format::Json),
        ("SVG", Format::Svg),
        ("ShiViz", Format::ShiViz),
    ];
    group(
        "export",
        formats
            .map(|(label, format)| action(label.into(), Box::new(move || download(state, format))))
            .into(),
    )
}
