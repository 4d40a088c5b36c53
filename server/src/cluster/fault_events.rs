//! Writes a cluster event for each injected and each healed fault of a link or a disk.

use wiber_api::injected::describe;
use wiber_protocol::status::{Fault, NodeStatus};

use super::event_texts::EventText;

/// Compares two successive statuses of a node. Returns an event for each fault that was injected or healed between
/// them.
pub(super) fn fault_events_between(before: Option<&NodeStatus>, after: &NodeStatus) -> Vec<EventText> {
    let (was, is) = (before.map_or(&[][..], injected_faults), injected_faults(after));
    let began = if before.is_some() {
        "Fault injected"
    } else {
        "Fault found in effect"
    };
    let is_restarted = before.is_some_and(|before| before.pid != after.pid);
    let ended = if is_restarted {
        "Healed by the restart"
    } else {
        "Healed"
    };
    let say = |what: &str, fault: &Fault| EventText {
        term: after.term,
        text: format!("{what}: {}.", describe(fault)),
        alarm: false,
    };
    let healed = was.iter().filter(|old| !is.iter().any(|new| new.replaces(old)));
    let new = is.iter().filter(|new| !was.contains(new));
    healed
        .map(|fault| say(ended, &fault.healed()))
        .chain(new.map(|fault| say(began, fault)))
        .collect()
}

fn injected_faults(status: &NodeStatus) -> &[Fault] {
    status.faults.as_ref().map_or(&[], |faults| &faults.injected)
}
