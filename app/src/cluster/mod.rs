//! The Cluster page: a headline with the state of the cluster, the log of every node on one shared scale, the list of
//! cluster events, a conversation, the timeline and the terminals.

pub mod consequence;
pub mod controls;
pub mod event_list;
pub mod facts;
pub mod figure;
pub mod headline;
pub mod icons;
pub mod members;
pub mod row;
pub mod scales;
pub mod spark;

use controls::ClusterControls;
use event_list::EventList;
use facts::Facts;
use figure::{FigureAxis, how_to_read};
use leptos::prelude::*;
use leptos_meta::Title;
use members::Members;
use row::NodeRow;
use scales::{ClockAxis, LatencyAxis};
use spark::Spark;

use crate::{
    conversation::Conversation,
    live::use_live,
    reactive::{each_name, memo},
    terminal::Terminals,
    timeline::Timeline,
    ui::headline::{Clauses, Headline, separator},
};

#[component]
pub fn ClusterPage() -> impl IntoView {
    let live = use_live();
    let facts = Facts::of(live);
    let ids = memo(move || live.node_ids());
    let how = memo(move || facts.axis.with(|axis| how_to_read(axis.as_ref())));
    let title = memo(move || {
        facts
            .headline
            .with(|headline| format!("{} · Wiber", headline.plain_text()))
    });
    view! {
        <Title text=crate::ui::title_text(move || title.get()) />
        <Lede facts />
        <section class="the-log" aria-labelledby="the-log">
            <div class="title">
                <h2 id="the-log">"The log"</h2>
                <p>{how}</p>
            </div>
            <div class="set figure" class:hurried=move || facts.moves_too_fast.get()>
                <div class="row axis-row">
                    <div class="who"></div>
                    <div class="figure-cell">
                        <FigureAxis axis=facts.axis />
                    </div>
                    <ClockAxis />
                    <LatencyAxis />
                    <div></div>
                </div>
                {each_name(ids, move |id| view! { <NodeRow id facts /> }.into_any())}
            </div>
            <Warnings facts />
            <Members facts />
        </section>
        <div class="two">
            <EventList />
            {view! { <Conversation /> }.into_any()}
        </div>
        {view! { <Timeline docked=true /> }.into_any()}
        {view! { <Terminals docked=true /> }.into_any()}
    }
    .into_any()
}

/// The headline, its explanation, and the buttons that start and stop the cluster.
#[component]
fn Lede(facts: Facts) -> impl IntoView {
    let headline = facts.headline;
    let commit_rate = memo(move || headline.with(|headline| headline.commit_rate.clone()));
    let explanation = memo(move || headline.with(|headline| headline.explanation.clone()));
    let spoken = memo(move || headline.with(Headline::plain_text));
    view! {
        <div class="lede">
            <h1>
                <Clauses headline />
                <span class="pulse" class:absent=move || commit_rate.get().is_none()>
                    {separator()}
                    <span class="nw">{commit_rate}</span>
                    <Spark />
                </span>
            </h1>
            <ClusterControls facts />
            <p class="gloss">{explanation}</p>
            <p class="vh" role="status">{spoken}</p>
        </div>
    }
    .into_any()
}

/// Why running nodes take no part in the cluster, and then the warnings of the live members: differences between the
/// configuration and the committed membership, and full disks.
#[component]
fn Warnings(facts: Facts) -> impl IntoView {
    let live = use_live();
    let warnings = memo(move || {
        let nodes = live.nodes();
        let statuses = nodes
            .iter()
            .filter(|node| node.live)
            .filter_map(|node| node.status.as_ref());
        let mut warnings: Vec<String> = facts.members.with(|members| {
            let no_part = statuses.filter_map(|status| members.why_no_part(status));
            no_part.collect()
        });
        for node in nodes.iter().filter(|node| node.takes_part()) {
            for warning in node.status.iter().flat_map(|status| &status.warnings) {
                if !warnings.contains(warning) {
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
