//! The headline and the figure of all logs, which the Cluster page and the player show.

use leptos::prelude::*;
use wiber_api::{view::NodeView, words::bytes};

use super::{
    controls::ClusterControls,
    facts::ClusterSignals,
    figure::{FigureAxis, legend},
    members::Members,
    row::{NodeRow, coarse_duration_text},
    scales::{ClockAxis, LatencyAxis},
};
use crate::{
    live::use_live,
    pages,
    past::{href_unless_recording, unless_in_recording, use_recording},
    prefix::prefixed,
    reactive::{each_name, memo},
    ui::headline::{Clauses, Headline, separator},
};

#[component]
pub fn TheLog(facts: ClusterSignals) -> impl IntoView {
    let live = use_live();
    let ids = memo(move || live.node_ids());
    view! {
        <section class="the-log" aria-labelledby="the-log">
            <div class="title">
                <h2 id="the-log">"The Raft log"</h2>
                {legend(facts.axis)}
            </div>
            <div class="set figure" class:hurried=move || facts.moves_too_fast.get()>
                <div class="row axis-row">
                    <div class="who"></div>
                    <div class="figure-cell">
                        <FigureAxis axis=facts.axis />
                    </div>
                    <ClockAxis />
                    <LatencyAxis />
                </div>
                {each_name(ids, move |id| view! { <NodeRow id facts /> }.into_any())}
            </div>
            <Warnings facts />
            {disk_and_ports()}
            {unless_in_recording(&|| view! { <Members facts /> }.into_any())}
        </section>
    }
    .into_any()
}

/// The headline, its explanation, and the buttons that start and stop the cluster.
#[component]
pub fn Lede(facts: ClusterSignals) -> impl IntoView {
    let headline = facts.headline;
    let commit_rate = memo(move || headline.with(|headline| headline.commit_rate.clone()));
    let past = use_recording();
    let explanation = memo(move || match (past, headline.read().explanation.clone()) {
        (Some(past), _) if !past.is_intact => {
            "These nodes break a rule, so Wiber’s guarantees do not hold.".to_owned()
        }
        (Some(_), _) if facts.summary.read().running.is_empty() => "No node ran at this moment.".to_owned(),
        (_, explanation) => explanation,
    });
    let spoken = memo(move || headline.with(Headline::plain_text));
    view! {
        <div class="lede">
            <h1>
                <Clauses headline />
                <span class="pulse" class:absent=move || commit_rate.get().is_none()>
                    {separator()}
                    <span class="nw">{commit_rate}</span>
                    {unless_in_recording(&|| crate::ui::trend::spark(String::new()))}
                </span>
            </h1>
            {unless_in_recording(&|| view! { <ClusterControls facts /> }.into_any())}
            <p class="gloss">
                {each_name(facts.slow_disks, |id| alarm_link(pages::node(&id), format!("{id}’s disk is slow.")))}
                {each_name(facts.outvoted, |id| alarm_link(prefixed("/time"), format!("{id}’s clock is wrong.")))}
                {explanation}
            </p>
            {unless_in_recording(&tour_invitation)}
            <p class="vh" role="status">{spoken}</p>
        </div>
    }
    .into_any()
}

fn tour_invitation() -> AnyView {
    view! {
        <p class="tour-invite"><i>"Wiber is a fault-tolerant messaging system. "</i><a class="needs-wasm" href=prefixed("/?tour=1")>"Take the tour"</a></p>
    }
    .into_any()
}

/// The page shows no forecast for a disk that takes longer than this to fill up.
const MAX_DISK_FORECAST_S: u64 = 86_400;

/// Renders one line that shows which disk will be full first, and the addresses for NATS clients.
fn disk_and_ports() -> AnyView {
    let live = use_live();
    let text = memo(move || {
        let nodes = live.nodes();
        let statuses = nodes.iter().filter_map(NodeView::live_status);
        let disks = statuses.clone().filter_map(|status| {
            let disk = status.storage.disk?;
            Some((
                disk.full_in_s
                    .unwrap_or(MAX_DISK_FORECAST_S)
                    .min(MAX_DISK_FORECAST_S),
                disk.free_bytes,
                &status.id,
            ))
        });
        let disk = disks.min().map(|(seconds, free, id)| match seconds {
            0 => format!("{id}’s disk is full."),
            MAX_DISK_FORECAST_S => format!("Each disk has {} free or more.", bytes(free)),
            _ => format!(
                "{id}’s disk has {} free, and is full in {}.",
                bytes(free),
                coarse_duration_text(seconds * 1_000)
            ),
        });
        let ports: Vec<&str> = statuses.filter_map(|status| status.nats.as_deref()).collect();
        let label = if ports.is_empty() { "" } else { " NATS: " };
        disk.unwrap_or_default() + label + &ports.join(", ")
    });
    view! { <p class="disk-and-ports small" title=move || text.get()>{text}</p> }.into_any()
}

fn alarm_link(href: String, text: String) -> AnyView {
    view! { <a class="alarm" href=href_unless_recording(href)>{text}</a> }.into_any()
}

/// Lists the warnings. The first warnings explain why a running node is not taking part in the cluster. The rest come
/// from the live members: full disks, and differences between the configuration and the committed membership.
#[component]
fn Warnings(facts: ClusterSignals) -> impl IntoView {
    let live = use_live();
    let warnings = memo(move || {
        let nodes = live.nodes();
        let statuses = nodes.iter().filter_map(NodeView::live_status);
        let mut warnings: Vec<String> = facts.members.with(|members| {
            let no_part = statuses.filter_map(|status| members.why_no_part(status));
            no_part.collect()
        });
        for node in nodes.iter().filter(|node| node.takes_part()) {
            for warning in node.status.iter().flat_map(|status| &status.warnings) {
                // A gateway's report is in the list of what needs attention.
                if !warnings.contains(warning)
                    && wiber_protocol::gateway::UserOutage::from_warning(warning).is_none()
                {
                    warnings.push(warning.clone());
                }
            }
        }
        warnings
    });
    view! {
        <ul class="warnings small" hidden=move || warnings.with(Vec::is_empty)>
            {each_name(warnings, |warning| view! { <li><b class="alarm">"! "</b>{warning}</li> }.into_any())}
        </ul>
    }
    .into_any()
}
