//! The headline of the fault studio, the list of faults, and the button that heals them all.

use leptos::prelude::*;
use leptos_meta::Title;
use wiber_api::{
    injected::describe,
    invariants::InvariantsReport,
    node_state::{ClusterSummary, Colour},
    words::count_word_capital,
};
use wiber_protocol::status::{Fault, FaultKind};

use super::{
    button, forecast,
    model::{Model, PublishForecast},
    partition::partition_text,
    sides,
    studio::Studio,
};
use crate::{
    reactive::{derived, each_name, memo},
    rest::Loaded,
    ui::controls::focus,
    ui::{
        ErrorNote,
        headline::{Clauses, Headline, Piece, coloured, plain},
        title_text,
    },
};

/// Maximum number of faults below the headline. The diagram shows all of them.
const LISTED_FAULTS: usize = 4;

/// Describes each fault. The cuts of a partition share one description, which comes first.
pub(super) fn descriptions(model: &Model) -> Vec<String> {
    let members: Vec<_> = model.members().cloned().collect();
    let partition = sides::smaller_sides(&members)
        .iter()
        .find(|side| sides::is_cut_off(model, side))
        .map(|side| format!("A partition separates {}", partition_text(model, side)));
    let is_apart = |fault: &&Fault| partition.is_none() || fault.kind != FaultKind::Cut;
    let others = model.faults.iter().filter(is_apart).map(describe);
    partition.clone().into_iter().chain(others).collect()
}

fn faults_headline(model: &Model, term: u64) -> Headline {
    let broken = match descriptions(model).len() {
        0 => "No fault is injected".to_owned(),
        1 => "One thing is broken".to_owned(),
        count => format!("{} things are broken", count_word_capital(count)),
    };
    let leadership = match &model.leader {
        _ if model.running.is_empty() => vec![plain("no node runs")],
        _ if model.publish_forecast() == PublishForecast::Stops => vec![coloured("no quorum", Colour::Alarm)],
        Some(leader) => vec![
            coloured(leader, Colour::Leader),
            plain(format!(" leads term {term}")),
        ],
        None => vec![coloured("no leader", Colour::Candidate)],
    };
    Headline::new(vec![vec![plain(broken)], leadership], "")
}

/// Returns the headline clause "an invariant is violated" or "every check passes". Returns `None` before the first
/// check.
fn invariants_clause(report: &InvariantsReport) -> Option<Vec<Piece>> {
    if report.lights.iter().any(|light| light.violation.is_some()) {
        return Some(vec![coloured("an invariant is violated", Colour::Alarm)]);
    }
    report
        .lights
        .iter()
        .any(|light| light.checks > 0)
        .then(|| vec![plain("every check passes")])
}

fn explanation(model: &Model) -> String {
    match descriptions(model).len() {
        0 => "Whatever you break here, no acknowledged message may be lost.".to_owned(),
        1..=LISTED_FAULTS => forecast::describe_publish_effect(model),
        count => format!(
            "And {} more. {}",
            count - LISTED_FAULTS,
            forecast::describe_publish_effect(model)
        ),
    }
}

pub(super) fn headline_section(studio: Studio, invariants: Loaded<InvariantsReport>) -> AnyView {
    let Studio { live, model, .. } = studio;
    let headline = memo(move || {
        let mut headline = faults_headline(&model.read(), ClusterSummary::of_nodes(&live.nodes()).term);
        headline
            .clauses
            .extend(invariants.value.read().as_ref().and_then(invariants_clause));
        headline
    });
    let listed = memo(move || {
        descriptions(&model.read())
            .into_iter()
            .take(LISTED_FAULTS)
            .collect()
    });
    let is_idle = derived(move || studio.is_locked() || model.read().faults.is_empty());
    view! {
        <Title text=title_text(move || format!("{} · Faults · Wiber", headline.read().plain_text())) />
        <div class="lede">
            <h1><Clauses headline /></h1>
            <div class="actions">
                {button("btn primary", "Heal everything", "", is_idle, Box::new(move || studio.heal_everything()))}
            </div>
            <p class="gloss">
                {each_name(listed, move |text| listed_fault(studio, text))}
                <span>{derived(move || studio.lock.get().map_or_else(|| explanation(&model.read()), str::to_owned))}</span>
            </p>
            <p class="vh" role="status">{derived(move || headline.read().plain_text())}</p>
            <ErrorNote error=derived(move || studio.error.get().or_else(|| studio.report.error.get())) />
        </div>
    }
    .into_any()
}

fn listed_fault(studio: Studio, text: String) -> AnyView {
    let fault = studio
        .model
        .get_untracked()
        .faults
        .into_iter()
        .find(|fault| describe(fault) == text);
    let heal = move || {
        focus(".fault-studio .actions button");
        match &fault {
            Some(fault) => studio.set_fault(&fault.healed()),
            None => studio.cut_off(&[]),
        }
    };
    let heal = button(
        "word",
        "heal",
        &text,
        derived(move || studio.is_locked()),
        Box::new(heal),
    );
    view! { <span class="fault-item">{text}{heal}</span> }.into_any()
}
