//! The panel that lists the faults that can be injected into the selected node or link, with a forecast of each fault's
//! effect.

use leptos::{ev::SubmitEvent, prelude::*};
use wiber_protocol::status::{Fault, FaultKind};

use super::{
    forecast,
    scenarios::SLOW_DISK_MS,
    studio::{Selection, Studio, selection_href},
};
use crate::reactive::{derived, each_name, memo};

/// The button labels, the unit and the default amount of a fault's form. If `unit` is empty, the form has no input
/// field.
struct Form {
    kind: FaultKind,
    inject: &'static str,
    heal: &'static str,
    unit: &'static str,
    default: i32,
}

static FORMS: [Form; 6] = [
    Form {
        kind: FaultKind::Cut,
        inject: "cut",
        heal: "heal the cut",
        unit: "",
        default: 1,
    },
    Form {
        kind: FaultKind::Delay,
        inject: "delay",
        heal: "heal the delay",
        unit: "ms",
        default: 50,
    },
    Form {
        kind: FaultKind::Loss,
        inject: "lose",
        heal: "heal the loss",
        unit: "% of the packets",
        default: 10,
    },
    Form {
        kind: FaultKind::Freeze,
        inject: "freeze",
        heal: "resume",
        unit: "",
        default: 1,
    },
    Form {
        kind: FaultKind::Disk,
        inject: "slow the disk",
        heal: "heal the disk",
        unit: "ms a flush",
        default: SLOW_DISK_MS,
    },
    Form {
        kind: FaultKind::Clock,
        inject: "set the clock",
        heal: "heal the clock",
        unit: "ms ahead",
        default: 5_000,
    },
];

pub(super) fn panel(studio: Studio) -> AnyView {
    let others = memo(move || {
        let (mut ids, selected) = (studio.model.get().nodes, studio.selection.get().node);
        ids.retain(|id| *id != selected);
        ids.insert(0, selected);
        ids
    });
    let forms = move || {
        let selection = studio.selection.get();
        let fitting = FORMS
            .iter()
            .filter(|form| form.kind.is_of_link() == selection.to.is_some());
        fitting
            .map(|words| form(studio, words, &selection))
            .collect_view()
    };
    view! {
        <div class="fault-panel">
            <nav aria-label="The node or one of its links">{each_name(others, move |id| choice(studio, id))}</nav>
            {forms}
        </div>
    }
    .into_any()
}

fn choice(studio: Studio, id: String) -> AnyView {
    let id = StoredValue::new(id);
    let label = derived(move || {
        let (node, id) = (studio.selection.get().node, id.get_value());
        if node == id {
            node
        } else {
            format!("{node} → {id}")
        }
    });
    let is_current = derived(move || {
        let Selection { node, to } = studio.selection.get();
        (to.unwrap_or(node) == id.get_value()).to_string()
    });
    let href = derived(move || selection_href(&studio.selection.read().node, &id.get_value()));
    view! { <a href=href data-noscroll="" aria-current=is_current>{label}</a> }.into_any()
}

fn form(studio: Studio, words: &'static Form, selection: &Selection) -> AnyView {
    let kind = words.kind;
    let target = StoredValue::new(Fault::new(kind, &selection.node, selection.to.as_deref(), 0));
    let active = memo(move || {
        target.with_value(|fault| {
            studio
                .model
                .read()
                .fault_amount(kind, &fault.node, fault.to.as_deref())
        })
    });
    let typed = RwSignal::new(None::<String>);
    let text = derived(move || {
        typed.get().unwrap_or_else(|| {
            if active.get() == 0 {
                words.default
            } else {
                active.get()
            }
            .to_string()
        })
    });
    // The button applies the amount in the field. If that amount is already in effect, the button heals the fault
    // instead, by applying 0.
    let request = memo(move || {
        let (least, most) = kind.amounts().into_inner();
        let amount = text
            .get()
            .trim()
            .parse()
            .ok()
            .filter(|amount| kind.amounts().contains(amount));
        let amount = amount.ok_or_else(|| format!("Enter a whole number from {least} to {most}."))?;
        let fault = Fault {
            amount: if amount == active.get() { 0 } else { amount },
            ..target.get_value()
        };
        forecast::unavailable_reason(&studio.model.read(), &fault).map_or(Ok(fault), Err)
    });
    let heals = move || request.get().is_ok_and(|fault| fault.amount == 0);
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        if let Ok(fault) = request.get_untracked() {
            studio.set_fault(&fault);
        }
    };
    // The forecast must be a memo. If an effect computed it, the effect would miss any change of the model that leaves
    // `request` unchanged.
    let outlook = memo(move || match request.get() {
        Ok(fault) => forecast::describe_fault_effect(&studio.model.read(), &fault),
        Err(obstacle) => obstacle,
    });
    let forecast_id = format!("forecast-{}", kind as u8);
    view! {
        <form aria-label=words.inject class:faulty=move || active.get() != 0 on:submit=submit>
            <button
                class="btn needs-wasm"
                aria-describedby=forecast_id.clone()
                aria-disabled=derived(move || (studio.is_locked() || request.read().is_err()).to_string())
            >
                {derived(move || if heals() { words.heal } else { words.inject }.to_owned())}
            </button>
            {(!words.unit.is_empty()).then(|| field(words.unit, text, typed))}
            <p id=forecast_id.clone()>{outlook}</p>
        </form>
    }
    .into_any()
}

fn field(unit: &'static str, text: Signal<String>, typed: RwSignal<Option<String>>) -> AnyView {
    view! {
        <label>
            <input class="m" autocomplete="off" value=text on:input=move |event| typed.set(Some(event_target_value(&event))) />
            {unit}
        </label>
    }
    .into_any()
}
