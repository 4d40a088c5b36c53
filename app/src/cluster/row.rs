//! What a node's reports add to its row of the figure: its controls, its positions and its troubles.

use leptos::prelude::*;
use wiber_api::{
    injected,
    log_match::{self, Entries},
    view::{NodeView, ProcessState},
    words::{NBSP, count_with_noun, duration, group_digits, join_with_and, millis},
};
use wiber_protocol::status::{FaultKind, NodeStatus};

use super::{
    controls::row_controls,
    facts::ClusterSignals,
    measures::{clock_text, describe_log, measures},
    stage::RowParts,
};
use crate::{
    live::use_live,
    past::{href_unless_recording, is_in_recording},
    prefix::prefixed,
    reactive::memo,
    ui::{
        parts::{span, text_if},
        stale::pausable_memo,
    },
};

/// A row says that entries were replaced until its log has grown by this many.
const REPLACED_SHOWN_ENTRIES: u64 = 60;

/// Returns the parts of the row of `id`, whose name links to `href`.
pub(super) fn row_parts(href: Option<String>, id: String, facts: ClusterSignals) -> RowParts {
    let (live, id) = (use_live(), StoredValue::new(id));
    let node = memo(move || live.node(&id.get_value()));
    let replaced = discarded_entries(node);
    RowParts {
        href,
        description: Some(memo(move || {
            describe_log(&node.read(), facts.reference.read().as_ref())
        })),
        controls: Some(row_controls(
            (!is_in_recording()).then_some(id),
            node,
            facts,
            measures(node),
        )),
        troubles: Some(troubles(node, facts, replaced)),
    }
}

fn troubles(node: Memo<NodeView>, facts: ClusterSignals, replaced: Memo<Option<Entries>>) -> AnyView {
    let live = use_live();
    let measured = memo(move || {
        let node = node.read();
        let flush_us = node.slow_flush_us.filter(|_| node.takes_part());
        let disk = flush_us.map(|us| format!("! slow disk: {}{NBSP}ms a flush", millis(f64::from(us) / 1e3)));
        let status = node
            .live_status()
            .filter(|_| facts.outvoted.read().contains(&node.id));
        let clock = status.map(|status| format!("! wrong clock: {}", clock_text(&status.clock)));
        disk.into_iter().chain(clock).collect::<Vec<_>>().join(" ")
    });
    let history = pausable_memo(live, move || {
        let node = node.read();
        let end = match &node.process {
            ProcessState::Exited { how, .. } => format!("Process: {how}. "),
            _ => String::new(),
        };
        let last = node.status.as_ref().map(|status| status.last_log_index);
        match (
            node.status_at_ms.filter(|_| last.is_some() && !node.live),
            replaced.get(),
        ) {
            (Some(at_ms), _) => {
                let age = coarse_duration_text(u64::try_from(live.now_ms() - at_ms).unwrap_or(0));
                format!("{end}Shown as of {age} ago.")
            }
            (None, Some(Entries { first_index, count }))
                if last < Some(first_index + count + REPLACED_SHOWN_ENTRIES) =>
            {
                format!(
                    "{} replaced after entry {}.",
                    count_with_noun(count, "doomed entry was", "doomed entries were"),
                    group_digits(first_index - 1)
                )
            }
            _ => end,
        }
    });
    // A freeze is left out, because the node's role shows it.
    let faults = memo(move || {
        let mut faults = node.with(injected::faults_of);
        faults.retain(|fault| fault.kind != FaultKind::Freeze);
        let texts: Vec<_> = faults.iter().map(injected::describe).collect();
        text_if(!texts.is_empty(), format!("Injected: {}", join_with_and(&texts)))
    });
    let href = href_unless_recording(prefixed(&format!("/faults?node={}", node.read_untracked().id)));
    let faults =
        view! { <a class="fault-note alarm" href=href hidden=move || faults.read().is_empty()>{faults}</a> };
    vec![
        span("measured alarm", measured),
        span("history", history),
        faults.into_any(),
    ]
    .into_any()
}

/// Returns the log entries that the node discarded most recently, while this row was shown.
fn discarded_entries(node: Memo<NodeView>) -> Memo<Option<Entries>> {
    let seen = StoredValue::new((NodeStatus::default(), None));
    memo(move || {
        let status = node.read().status.clone()?;
        let (before, entries) = &mut *seen.write_value();
        // Time goes backwards when the user rewinds a recording, possibly to before the entries were discarded.
        *entries = log_match::discarded_entries(before, &status)
            .or(entries.filter(|_| before.raft_id == status.raft_id))
            .filter(|_| status.clock.lamport >= before.clock.lamport);
        *before = status;
        *entries
    })
}

/// Formats a duration. Omits the seconds if the duration is a minute or more, so that an idle page rarely changes.
pub(crate) fn coarse_duration_text(ms: u64) -> String {
    match ms / 60_000 {
        minutes @ 1..60 => count_with_noun(minutes, "min", "min"),
        _ => duration(ms),
    }
}
