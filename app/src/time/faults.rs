//! The forms that inject a clock fault into a node and remove it again. They let a user watch the cluster detect a
//! wrong clock. Only nodes that were started with `--allow-faults` accept clock faults. Each form also works without
//! wasm.

use leptos::{html, prelude::*, server_fn::ServerFn};
use wiber_api::{injected::clock_fault as injected, view::NodeView};

use super::{TimeFacts, each::describe_fault};
use crate::{
    api::{InjectClockFault, clock_fault, submitted_form_error},
    live::use_live,
    prefix::prefixed,
    reactive::{call, derived, each_name, memo},
    ui::ErrorNote,
};

/// Returns true if the node accepts clock faults.
pub fn accepts_clock_faults(node: &NodeView) -> bool {
    node.live_status()
        .is_some_and(|status| status.clock.faults_allowed)
}

#[component]
pub fn ClockFaults(facts: TimeFacts) -> impl IntoView {
    let allowing = facts.allowing;
    let is_none = derived(move || allowing.with(Vec::is_empty));
    let from_form = submitted_form_error(&[InjectClockFault::PATH]);
    view! {
        <section class="faults-section" id="false-clock" aria-labelledby="faults">
            <div class="title">
                <h2 id="faults">"Clock faults"</h2>
                <p hidden=is_none>"Set one clock wrong and watch the other nodes detect it."</p>
            </div>
            <div class="set faults">
                <p class="nothing" hidden=derived(move || !is_none.get())>
                    "To set a clock wrong, "<a href=prefixed("/faults")>"switch faults on"</a>", or start with "
                    <code class="nw">"./dev run --allow-faults"</code>
                </p>
                {each_name(allowing, |id| view! { <FaultForm id /> }.into_any())}
                <ErrorNote error=derived(move || from_form.clone()) />
            </div>
            <p class="read" hidden=is_none>
                "The fault changes only what the node reads, never the machine’s clock. The node stamps its records with the wrong time; the order of the records does not depend on it."
            </p>
        </section>
    }
    .into_any()
}

/// Returns the number in an input field, or `None` if the field does not contain a number. The browser parses the
/// number, because Rust's parser for decimals would add ten kilobytes to the wasm file.
fn number_in(input: NodeRef<html::Input>) -> Option<f64> {
    Some(input.get_untracked()?.value_as_number()).filter(|number| number.is_finite())
}

#[component]
fn FaultForm(#[prop(into)] id: String) -> impl IntoView {
    let live = use_live();
    let name = StoredValue::new(id);
    let node = memo(move || live.node(&name.get_value()));
    let fault = move || node.with(|node| node.status.as_ref().and_then(|status| injected(&status.clock)));
    let (skew, drift) = (NodeRef::<html::Input>::new(), NodeRef::<html::Input>::new());
    let act = call(move || clock_fault(name.get_value(), number_in(skew), number_in(drift)));
    let busy = derived(move || act.pending().get().to_string());
    let ask = move || {
        if !act.pending().get_untracked() {
            act.dispatch(());
        }
    };
    let inject = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        ask();
    };
    let remove = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        for input in [skew, drift] {
            if let Some(input) = input.get_untracked() {
                input.set_value("0");
            }
        }
        ask();
    };
    let error = move || act.value().get().and_then(Result::err);
    let id = name.get_value();
    view! {
        <div class="fault" data-fault=id.clone()>
            <h3>{id.clone()}</h3>
            <form
                method="post"
                action=prefixed(InjectClockFault::url())
                aria-label=format!("Inject a clock fault into {id}")
                on:submit=inject
            >
                <input type="hidden" name="node" value=id.clone() />
                <label>
                    <span class="small q">"ahead by, ms"</span>
                    <input
                        node_ref=skew
                        class="m"
                        type="number"
                        name="skew_ms"
                        value="5000"
                        step="any"
                        min="-864000000"
                        max="864000000"
                        required
                    />
                </label>
                <label>
                    <span class="small q">"faster by, ppm"</span>
                    <input
                        node_ref=drift
                        class="m"
                        type="number"
                        name="drift_ppm"
                        value="0"
                        step="any"
                        min="-1000"
                        max="1000"
                        required
                    />
                </label>
                <button class="btn" aria-busy=busy>
                    "Inject"
                </button>
            </form>
            <form
                class="take-back"
                method="post"
                action=prefixed(InjectClockFault::url())
                aria-label=format!("Remove the clock fault of {id}")
                on:submit=remove
            >
                <input type="hidden" name="node" value=id.clone() />
                <input type="hidden" name="skew_ms" value="0" />
                <input type="hidden" name="drift_ppm" value="0" />
                <button class="word" aria-label=format!("Remove the clock fault of {id}") aria-disabled=derived(move || fault().is_none().then(|| "true".to_owned()))>
                    "remove"
                </button>
            </form>
            <p class="small q in-force">
                {derived(move || {
                    fault()
                        .map_or_else(
                            || "no fault injected".to_owned(),
                            |fault| describe_fault(&fault),
                        )
                })}
            </p>
            <ErrorNote error=derived(error) />
        </div>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::{MAX_DRIFT_PPM, MAX_SKEW_MS};

    use super::*;
    use wiber_api::fixture::clocks_agree;

    #[test]
    fn the_form_has_the_same_limits_as_the_nodes() {
        let source = include_str!("faults.rs");
        for limit in [MAX_SKEW_MS, MAX_DRIFT_PPM] {
            assert!(source.contains(&format!("min=\"-{limit}\"")), "{limit}");
            assert!(source.contains(&format!("max=\"{limit}\"")), "{limit}");
        }
    }

    #[test]
    fn only_a_live_node_that_allows_faults_accepts_one() {
        let mut node = clocks_agree().remove(0);
        assert!(!accepts_clock_faults(&node));
        if let Some(status) = &mut node.status {
            status.clock.faults_allowed = true;
        }
        assert!(accepts_clock_faults(&node));
        node.live = false;
        assert!(!accepts_clock_faults(&node));
    }
}
