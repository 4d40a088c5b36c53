//! Says how to connect to this cluster.

use leptos::prelude::*;
use wiber_api::{node_state::ClusterSummary, words::address};

use crate::{
    live::use_live,
    markup::{Markup, markup, markup_signal},
    reactive::memo,
};

/// Shows a command that publishes to `topic`.
pub(crate) fn addresses(topic: Memo<&'static str>) -> AnyView {
    let live = use_live();
    let commands = memo(move || {
        let nodes = live.nodes();
        let summary = ClusterSummary::of_nodes(&nodes);
        let mut running = nodes
            .iter()
            .filter(|node| node.takes_part() && summary.serves_clients(&node.id));
        let own = running.clone().next().map(|node| {
            markup!(
                "Connect with <code>wiber pub --addr {} {} hello</code>",
                address(&node.host, node.port),
                topic.get()
            )
        });
        let nats = running
            .find_map(|node| node.status.as_ref()?.nats.as_ref())
            .map(|at| markup!(" or a NATS client at <code>{at}</code>"; at));
        own.into_iter().chain(nats).collect::<Markup>()
    });
    view! { <p class="addresses q" inner_html=markup_signal(move || commands.get())></p> }.into_any()
}
