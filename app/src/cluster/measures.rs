//! A node's clock, disk, round trips and log positions. Its row shows them on request.

use leptos::prelude::*;
use wiber_api::{
    log_match::{self, ReferenceLog},
    stage::status_if_formed,
    view::{NodeView, round_trip_ms},
    words::{NBSP, as_float, bytes, clock_difference, error_bound, group_digits, millis, offset_and_bound},
};
use wiber_protocol::status::{ClockState, ClockStatus, NodeStatus, PeerStatus};

use crate::{
    pages,
    past::href_unless_recording,
    prefix::prefixed,
    reactive::memo,
    ui::glossary::{Word, explained},
};

pub(super) fn measures(node: Memo<NodeView>) -> AnyView {
    let value = move |of: fn(&NodeStatus) -> String| {
        memo(move || node.read().live_status().map_or("–".to_owned(), of))
    };
    let fact = |word, name: &str, value: AnyView| {
        view! { <div><dt>{explained(word, name)}</dt><dd>{value}</dd></div> }.into_any()
    };
    let clock = view! { <a href=href_unless_recording(prefixed("/time"))>{value(|status| clock_text(&status.clock))}</a> };
    let facts = vec![
        fact(
            Word::Lamport,
            "Lamport time",
            value(|status| group_digits(status.clock.lamport)).into_any(),
        ),
        fact(Word::ClusterTime, "clock", clock.into_any()),
        fact(Word::Percentile, "flush", value(flush_text).into_any()),
        fact(Word::Phi, "round trip and φ", value(peers_text).into_any()),
        fact(
            Word::Applied,
            "positions",
            value(|status| format!("{} · {}", positions_text(status), bytes(status.storage.bytes)))
                .into_any(),
        ),
    ];
    let id = node.read_untracked().id.clone();
    let page = href_unless_recording(pages::node(&id));
    let page = page.map(|href| view! { <a class="word node-page" href=href>{format!("{id}’s page")}</a> });
    view! { <dl class="measures small">{facts}</dl>{page} }.into_any()
}

fn positions_text(status: &NodeStatus) -> String {
    let own = [
        ("log start", status.first_log_index),
        ("applied", status.applied_index),
        ("commit", status.commit_index),
        ("flushed", status.flushed_index),
        ("last", status.last_log_index),
    ];
    let own = own
        .into_iter()
        .map(|(name, index)| format!("{name} {}", group_digits(index)));
    let peers = status.peers.iter();
    let matches = peers.filter_map(|peer| {
        Some(format!(
            "match of {} {}",
            peer.id,
            group_digits(peer.match_index?)
        ))
    });
    own.chain(matches).collect::<Vec<_>>().join(", ")
}

/// Describes a log as text, for screen readers.
pub(super) fn describe_log(node: &NodeView, reference: Option<&ReferenceLog>) -> String {
    let Some(status) = status_if_formed(node) else {
        return format!("{} has no log yet", node.id);
    };
    let term = (log_match::terms(status).last())
        .map(|run| format!(", term {} from entry {}", run.term, group_digits(run.first_index)));
    let doomed = (reference.and_then(|reference| reference.entries_to_be_replaced(status)))
        .map(|entries| format!(", doomed from entry {}", group_digits(entries.first_index)));
    let rest: String = term.into_iter().chain(doomed).collect();
    format!("{}: {}{rest}", node.id, positions_text(status))
}

/// Formats the offset of a clock from cluster time, with its error bound.
pub(super) fn clock_text(clock: &ClockStatus) -> String {
    match clock.offset_ms.zip(clock.error_bound_ms) {
        Some((ms, bound_ms)) if ms.abs() >= 1_000.0 => {
            let sign = if ms < 0.0 { '−' } else { '+' };
            format!("{sign}{} {}", clock_difference(ms), error_bound(bound_ms))
        }
        Some((ms, bound_ms)) if clock.state == ClockState::Synchronised => offset_and_bound(ms, bound_ms),
        _ => "not synchronised".to_owned(),
    }
}

fn flush_text(status: &NodeStatus) -> String {
    let times = status.storage.fsync_p50_us.zip(status.storage.fsync_p99_us);
    let ms = |us| millis(as_float(us) / 1_000.0);
    times.map_or("none yet".to_owned(), |(usual, slow)| {
        format!("{} to {}{NBSP}ms", ms(usual), ms(slow))
    })
}

fn peers_text(status: &NodeStatus) -> String {
    let text = |peer: &PeerStatus| match (round_trip_ms(status, peer), peer.suspicion) {
        _ if !peer.connected => format!("{}: no connection", peer.id),
        (Some(ms), Some(phi)) => format!("{}: {}{NBSP}ms, φ{NBSP}{:.1}", peer.id, millis(ms), phi.abs()),
        _ => format!("{}: not measured", peer.id),
    };
    let texts: Vec<_> = status.peers.iter().map(text).collect();
    if texts.is_empty() {
        "no peers".to_owned()
    } else {
        texts.join(" · ")
    }
}
