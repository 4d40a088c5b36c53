//! The buttons that start, stop, restart and kill nodes. Each button has a tooltip that describes its effect. Errors
//! appear beside the buttons. Each button is part of a plain HTML form, so that it also works without wasm.

use leptos::{prelude::*, server_fn::ServerFn};
use wiber_api::{
    role::UserRole,
    service::{NodeAction, StartReport},
    view::NodeView,
    words::join_with_and,
};

use super::{
    consequence::{
        BUTTONS, ROW_BUTTONS, button_label, consequence_of_start_all, consequence_of_stop_all,
        describe_consequence, is_possible, progress_label,
    },
    facts::ClusterSignals,
    icons::action_icon,
};
use crate::{
    api::{
        ActOnNode, ApiError, StartCluster, StopCluster, node_action, start_cluster, stop_cluster,
        submitted_form_error,
    },
    prefix::prefixed,
    reactive::{call, derived, memo},
    role::{IsPlayground, has_role},
    ui::ErrorNote,
};

const FORBIDDEN_TEXT: &str = "This needs the role operate.";

#[component]
pub fn NodeControls(id: StoredValue<String>, node: Memo<NodeView>, facts: ClusterSignals) -> impl IntoView {
    controls(id, node, facts, BUTTONS, "Control", None)
}

/// The controls in a row of the figure, with `measures` behind *more*. Without an `id`, there are no buttons.
pub(super) fn row_controls(
    id: Option<StoredValue<String>>,
    node: Memo<NodeView>,
    facts: ClusterSignals,
    measures: AnyView,
) -> AnyView {
    match id {
        Some(id) => controls(id, node, facts, ROW_BUTTONS, "Control", Some(measures)),
        None => view! { <div class="controls">{folded(Vec::new(), measures)}</div> }.into_any(),
    }
}

fn folded(buttons: Vec<AnyView>, measures: AnyView) -> AnyView {
    view! { <details class="folded"><summary class="word">"more"</summary><div><p>{buttons}</p>{measures}</div></details> }.into_any()
}

/// Renders a node's buttons. Each function in `buttons` chooses one button's action from the node's state. With `more`,
/// only the first two are in view.
pub(super) fn controls(
    id: StoredValue<String>,
    node: Memo<NodeView>,
    facts: ClusterSignals,
    buttons: &[fn(&NodeView) -> NodeAction],
    name: &str,
    more: Option<AnyView>,
) -> AnyView {
    let asked = StoredValue::new(NodeAction::Start);
    let act = call(move || node_action(id.get_value(), asked.get_value()));
    let forbidden = !has_role(UserRole::Operate);
    let under_way = move || act.pending().get().then(|| asked.get_value());
    let error = move || act.value().get().and_then(Result::err);
    let button = move |offered: fn(&NodeView) -> NodeAction| {
        let action = memo(move || node.with(offered));
        let name = derived(move || button_label(action.get()));
        let tip = memo(move || {
            if forbidden {
                FORBIDDEN_TEXT.to_owned()
            } else {
                describe_consequence(action.get(), &node.read(), &facts.summary.read())
            }
        });
        let is_busy = move || under_way() == Some(action.get());
        let is_off = memo(move || under_way().is_some() || !is_possible(action.get(), &node.read()));
        let press = move |event: leptos::ev::MouseEvent| {
            event.prevent_default();
            if !is_off.get_untracked() {
                asked.set_value(action.get_untracked());
                act.dispatch(());
            }
        };
        view! {
            <button
                class=derived(move || format!("word {}", name.get()))
                name="action"
                value=name
                disabled=forbidden
                data-tip=tip
                aria-label=derived(move || format!("{} {}. {}", name.get(), id.get_value(), tip.get()))
                aria-busy=derived(move || is_busy().to_string())
                aria-disabled=derived(move || is_off.get().then_some("true"))
                on:click=press
            >
                {move || action_icon(action.get())}
                <span>{derived(move || if is_busy() { progress_label(action.get()) } else { name.get() })}</span>
            </button>
        }
        .into_any()
    };
    let mut buttons: Vec<_> = buttons.iter().copied().map(button).collect();
    let more = more.map(|more| folded(buttons.split_off(2), more));
    view! {
        <form class="controls" method="post" action=prefixed(ActOnNode::url()) aria-label=format!("{name} {}", id.get_value())>
            <input type="hidden" name="node" value=id.get_value() />
            {buttons}
            {more}
            <ErrorNote error=derived(error) />
        </form>
    }
    .into_any()
}

/// Returns an error if some nodes could not be started.
fn check_start_report(report: &StartReport) -> Result<(), ApiError> {
    if report.errors.is_empty() {
        return Ok(());
    }
    let errors = report.errors.iter();
    let each: Vec<String> = errors
        .map(|error| format!("{}: {}", error.node, error.error))
        .collect();
    Err(ApiError::new(each.join(" ")))
}

/// The link to the past, and the button that starts every stopped node.
#[component]
pub fn ClusterControls(facts: ClusterSignals) -> impl IntoView {
    let start = call(|| async { check_start_report(&start_cluster().await?) });
    let forbidden = !has_role(UserRole::Operate);
    let summary = facts.summary;
    let nothing_to_start = move || summary.with(|summary| summary.startable.is_empty());
    let start_word = derived(move || {
        if start.pending().get() {
            return "Starting".to_owned();
        }
        summary.with(|summary| {
            if summary.startable.is_empty() || summary.running.is_empty() {
                "Start the cluster".to_owned()
            } else {
                format!("Start {}", join_with_and(&summary.startable))
            }
        })
    });
    let urgent = move || summary.with(|summary| !summary.has_quorum() && !summary.startable.is_empty());
    let error = move || start.value().get().and_then(Result::err);
    let from_form = submitted_form_error(&[StartCluster::PATH, StopCluster::PATH, ActOnNode::PATH]);
    view! {
        <div class="actions">
            <form method="post" action=prefixed(StartCluster::url()) hidden=move || nothing_to_start() && !start.pending().get()>
                <button
                    class="btn start-all"
                    disabled=forbidden
                    class:primary=urgent
                    data-tip=move || if forbidden { FORBIDDEN_TEXT.to_owned() } else { summary.with(consequence_of_start_all) }
                    aria-disabled=move || (nothing_to_start() || start.pending().get()).then_some("true")
                    aria-busy=move || start.pending().get().to_string()
                    on:click=move |event| {
                        event.prevent_default();
                        if !nothing_to_start() && !start.pending().get() {
                            start.dispatch(());
                        }
                    }
                >
                    {start_word}
                </button>
            </form>
            <a class="btn rewind needs-wasm" href=prefixed("/rewind")>"Rewind"</a>
        </div>
        <ErrorNote error=derived(move || error().or_else(|| from_form.clone())) />
    }
    .into_any()
}

/// The button that stops every running node. Outside a playground, it asks first.
#[component]
pub fn StopAll(facts: ClusterSignals) -> impl IntoView {
    let stop = call(stop_cluster);
    let forbidden = !has_role(UserRole::Operate);
    let summary = facts.summary;
    let nothing_to_stop = move || summary.with(|summary| summary.running.is_empty());
    let asks = !use_context().is_some_and(|IsPlayground(is)| is);
    view! {
        <form method="post" action=prefixed(StopCluster::url())>
            <button
                class="btn"
                type=if asks { "button" } else { "submit" }
                popovertarget=asks.then_some("stop-all")
                disabled=forbidden
                data-tip=move || {
                    summary
                        .with(|summary| {
                            if forbidden {
                                FORBIDDEN_TEXT.to_owned()
                            } else if summary.running.is_empty() {
                                "Nothing is running.".to_owned()
                            } else {
                                consequence_of_stop_all(summary)
                            }
                        })
                }
                aria-disabled=move || (nothing_to_stop() || stop.pending().get()).then_some("true")
                aria-busy=move || stop.pending().get().to_string()
                on:click=move |event| {
                    let can_stop = !nothing_to_stop() && !stop.pending().get();
                    if !(asks && can_stop) {
                        event.prevent_default();
                    }
                    if can_stop && !asks {
                        stop.dispatch(());
                    }
                }
            >
                {derived(move || if stop.pending().get() { "Stopping" } else { "Stop all" })}
            </button>
            <div id="stop-all" popover="auto" role="alertdialog" aria-label="Stop all nodes?">
                <p><b>"Stop all nodes? "</b>"Nothing is stored or delivered until they run again."</p>
                <button type="button" class="btn" popovertarget="stop-all" autofocus>"Keep them running"</button>
                <button
                    class="btn alarm"
                    on:click=move |event| {
                        event.prevent_default();
                        stop.dispatch(());
                        if let Some(question) = document().get_element_by_id("stop-all") {
                            // Close the confirmation popover by removing and restoring its `popover` attribute.
                            _ = question.remove_attribute("popover").and(question.set_attribute("popover", "auto"));
                        }
                    }
                >
                    "Yes, stop them"
                </button>
            </div>
            <ErrorNote error=derived(move || stop.value().get().and_then(Result::err)) />
        </form>
    }
    .into_any()
}
