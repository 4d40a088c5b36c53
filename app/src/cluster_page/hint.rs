//! The instruction for those things to try that happen on the Cluster page. The parameter `tour` has its number.

use leptos::prelude::*;
use leptos_router::hooks::use_query_map;

use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    ui::parts::block,
};

/// Returns the name of a thing to try, and what to do.
fn instruction(number: &str) -> [&'static str; 2] {
    match number {
        "2" => [
            "Replication",
            "Publish a message. The leader adds it to its log and copies it to the others. It turns green once a majority \
             has it on disk.",
        ],
        "3" => [
            "Failover",
            "Press kill in the leader’s row. Only a node that has every committed entry can win the next term. Then start \
             the old leader, and see it catch up.",
        ],
        "4" | "5" | "6" => [
            "No majority",
            "Kill nodes until fewer than half run, and publish. Nothing is confirmed, so the page repeats the message with \
             the same id. Start the nodes, and it is stored once.",
        ],
        _ => [
            "One log, one leader",
            "Start the cluster. Each row is a real process with its own copy of the log. The first node to get the votes of \
             a majority leads a term.",
        ],
    }
}

pub(super) fn hint() -> AnyView {
    let query = use_query_map();
    let html = memo(move || {
        let Some([name, what]) = query.read().get_str("tour").map(instruction) else {
            return Markup::default();
        };
        markup!(r#"<p><b>{name}.</b> {what} <a href="{}">More things to try</a></p>"#, prefixed("/goals"); name, what)
    });
    block("hint", html)
}
