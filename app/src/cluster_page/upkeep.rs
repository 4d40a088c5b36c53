//! What lies below the first screen: the disks, the ports, the members, and the button that stops all nodes.

use leptos::prelude::*;
use wiber_api::{view::NodeView, words::bytes};

use crate::{
    cluster::{controls::StopAll, facts::ClusterSignals, members::Members, row::coarse_duration_text},
    live::use_live,
    reactive::memo,
};

/// The page shows no forecast for a disk that takes longer than this to fill up.
const MAX_DISK_FORECAST_S: u64 = 86_400;

pub(super) fn upkeep(facts: ClusterSignals) -> AnyView {
    view! {
        <section class="upkeep" aria-label="Disks and members">
            <div>{disk_and_ports(facts)}<Members facts /></div>
            <StopAll facts />
        </section>
    }
    .into_any()
}

/// Renders one line that shows which disk will be full first, and the addresses for NATS clients.
fn disk_and_ports(facts: ClusterSignals) -> AnyView {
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
        let serving = statuses.filter(|status| facts.summary.read().serves_clients(&status.id));
        let ports: Vec<&str> = serving.filter_map(|status| status.nats.as_deref()).collect();
        let label = if ports.is_empty() { "" } else { " NATS: " };
        disk.unwrap_or_default() + label + &ports.join(", ")
    });
    view! { <p class="disk-and-ports small">{text}</p> }.into_any()
}
