//! Shows the logs of all nodes next to the switches that inject faults, so that a fault and its effect are in view
//! together.

use leptos::prelude::*;

use super::section;
use crate::{
    cluster::{
        badge::node_badge,
        facts::ClusterSignals,
        figure::{FigureAxis, LogFigure},
    },
    live::use_live,
    reactive::{each_name, memo},
};

pub(super) fn logs() -> AnyView {
    let live = use_live();
    let facts = ClusterSignals::from_live(live);
    let row = move |id: String| {
        let (badge, name) = (node_badge(id.clone(), facts), id.clone());
        let node = memo(move || live.node(&id));
        view! {
            <div class="fault-log" class:ghost=memo(move || !node.read().live) data-node=name>
                {badge}
                <div class="figure-cell"><LogFigure node axis=facts.axis /></div>
            </div>
        }
        .into_any()
    };
    let body = view! {
        <div class="fault-logs figure" class:hurried=facts.moves_too_fast>
            <div class="fault-log"><div class="figure-cell"><FigureAxis axis=facts.axis /></div></div>
            {each_name(memo(move || live.node_ids()), row)}
        </div>
    };
    section(
        "logs",
        "The Raft logs",
        "An entry that differs from the leader’s is doomed.",
        body.into_any(),
    )
}
