//! Creates the cluster events about clocks:
//!
//! - a node gains or loses cluster time
//! - a clock is outvoted: it disagrees with the majority of the clocks
//! - an outvoted clock agrees with the majority again
//! - a clock fault is injected or ends
//! - a Lamport clock jumps at a restart
//!
//! Several nodes may report the same outvoted clock. Only the first report creates an event. The clock agrees again
//! when no node reports it any more.

use wiber_api::{
    injected::clock_fault as injected,
    words::{ahead_of_or_behind, ahead_or_behind, error_bound, group_digits},
};
use wiber_protocol::status::{ClockState, InjectedFault, NodeStatus};

use super::event_texts::EventText;

/// A node normally learns the cluster time within this many milliseconds of its start. Learning it is listed as an
/// event only if it takes longer.
const USUAL_START_MS: u64 = 5_000;

/// The text of an event about a clock, and the id of the node that the clock belongs to.
pub(super) type ClockEvent = (String, EventText);

/// Compares two successive statuses of a node, and returns the clock events that happened between them. `others` are
/// the newest statuses of the other connected nodes.
pub(super) fn clock_events_between(
    before: Option<&NodeStatus>,
    after: &NodeStatus,
    others: &[&NodeStatus],
) -> Vec<ClockEvent> {
    let mut events = Vec::new();
    let mut say = |about: &str, text: String, alarm: bool| {
        let term = after.term;
        events.push((about.to_owned(), EventText { term, text, alarm }));
    };
    let id = &after.id;
    let same_run = before.filter(|before| before.pid == after.pid);
    // List an injected fault first, because it is the cause of the other events.
    let (was, is) = (
        same_run.and_then(|before| injected(&before.clock)),
        injected(&after.clock),
    );
    let requested = |fault: InjectedFault| (fault.skew_ms, fault.drift_ppm);
    match (was, is) {
        (Some(_), None) => say(id, format!("{id}’s clock is no longer made false."), false),
        (was, Some(fault)) if was.map(requested) != Some(requested(fault)) => {
            say(
                id,
                format!(
                    "{id}’s clock was made false on purpose: {}.",
                    describe_fault(fault)
                ),
                false,
            );
        }
        _ => {}
    }
    match (same_run.map(|before| before.clock.state), after.clock.state) {
        (Some(ClockState::Unsynchronised), ClockState::Synchronised) if after.uptime_ms >= USUAL_START_MS => {
            let bound = after
                .clock
                .error_bound_ms
                .map_or_else(String::new, |ms| format!(" to {}", error_bound(ms)));
            say(id, format!("{id} knows cluster time{bound}."), false);
        }
        (Some(ClockState::Synchronised), ClockState::Unsynchronised) if after.uptime_ms >= USUAL_START_MS => {
            let reason = after.clock.reason.as_deref().map_or_default(str::trim);
            let text = if reason.is_empty() {
                format!("{id} no longer knows cluster time.")
            } else {
                format!(
                    "{id} no longer knows cluster time: {}.",
                    reason.trim_end_matches('.')
                )
            };
            say(id, text, true);
        }
        _ => {}
    }
    let reports = |status: &NodeStatus, id_of_clock: &str| {
        status.clock.falsetickers.iter().any(|one| one.id == id_of_clock)
    };
    let reported_elsewhere = |id_of_clock: &str| others.iter().any(|other| reports(other, id_of_clock));
    for one in &after.clock.falsetickers {
        let is_known = same_run.is_some_and(|before| reports(before, &one.id)) || reported_elsewhere(&one.id);
        if !is_known {
            let text = format!(
                "{}’s clock is outvoted: {} the clocks that agree, by {id}’s measurement.",
                one.id,
                ahead_of_or_behind(one.off_ms)
            );
            say(&one.id, text, true);
        }
    }
    let reported_before = same_run.into_iter().flat_map(|before| &before.clock.falsetickers);
    for one in reported_before {
        // Count a clock as correct again only if this node is synchronised. An unsynchronised node cannot reliably tell
        // which clocks disagree with the majority.
        let is_cleared = after.clock.state == ClockState::Synchronised
            && !reports(after, &one.id)
            && !reported_elsewhere(&one.id);
        if is_cleared {
            say(&one.id, format!("{}’s clock agrees again.", one.id), false);
        }
    }
    events
}

/// Returns the event that explains the jump of a restarted node's Lamport clock, once for each process. The event gets
/// term 0, because the jump happened at the start of the process, and the term at that time is unknown.
pub(super) fn lamport_jump_event(before: Option<&NodeStatus>, after: &NodeStatus) -> Option<EventText> {
    let start = after.clock.lamport_start.filter(|start| *start > 0)?;
    let is_new = before.is_none_or(|before| before.clock.lamport_start != Some(start));
    is_new.then(|| EventText {
        term: 0,
        text: format!(
            "{}’s Lamport clock jumped to {}: a restart skips all values that it may have used.",
            after.id,
            group_digits(start)
        ),
        alarm: false,
    })
}

/// Describes a clock fault, such as `5.000 s ahead, running 30 ppm slow`.
fn describe_fault(fault: InjectedFault) -> String {
    let mut parts = Vec::new();
    if fault.skew_ms != 0.0 || fault.drift_ppm == 0.0 {
        let shift_ms = if fault.skew_ms == 0.0 {
            fault.offset_ms
        } else {
            fault.skew_ms
        };
        parts.push(ahead_or_behind(shift_ms));
    }
    if fault.drift_ppm != 0.0 {
        let way = if fault.drift_ppm < 0.0 { "slow" } else { "fast" };
        parts.push(format!("running {} ppm {way}", fault.drift_ppm.abs()));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::{ClockStatus, Falseticker};

    use super::*;

    fn status(id: &str, clock: ClockStatus) -> NodeStatus {
        NodeStatus {
            id: id.into(),
            pid: 9,
            uptime_ms: USUAL_START_MS,
            term: 3,
            clock,
            ..NodeStatus::default()
        }
    }

    fn synchronised_clock(false_ones: &[&str]) -> ClockStatus {
        let falsetickers = false_ones.iter().map(|id| Falseticker {
            id: (*id).into(),
            off_ms: 5_000.0,
            reason: String::new(),
        });
        ClockStatus {
            state: ClockState::Synchronised,
            error_bound_ms: Some(0.014),
            falsetickers: falsetickers.collect(),
            ..ClockStatus::default()
        }
    }

    fn events(before: &NodeStatus, after: &NodeStatus, others: &[&NodeStatus]) -> Vec<(String, bool)> {
        clock_events_between(Some(before), after, others)
            .into_iter()
            .map(|(_, sentence)| (sentence.text.replace('\u{a0}', " "), sentence.alarm))
            .collect()
    }

    #[test]
    fn gaining_and_losing_cluster_time_is_reported() {
        let lost = ClockStatus {
            reason: Some("it hears 1 of 3 clocks.".into()),
            ..ClockStatus::default()
        };
        let (without, with) = (status("n1", lost), status("n1", synchronised_clock(&[])));
        assert_eq!(
            events(&without, &with, &[]),
            [("n1 knows cluster time to ± 14 µs.".to_owned(), false)]
        );
        assert_eq!(
            events(&with, &without, &[]),
            [(
                "n1 no longer knows cluster time: it hears 1 of 3 clocks.".to_owned(),
                true
            )]
        );
        let restarted = NodeStatus { pid: 10, ..without };
        assert!(
            events(&with, &restarted, &[]).is_empty(),
            "a restarted node starts without cluster time"
        );
        assert!(
            clock_events_between(None, &with, &[]).is_empty(),
            "the first status is no change"
        );
    }

    #[test]
    fn an_outvoted_clock_is_reported_once_and_cleared_once() {
        let (clean, names) = (
            |id| status(id, synchronised_clock(&[])),
            |id| status(id, synchronised_clock(&["n3"])),
        );
        let texts = events(&clean("n1"), &names("n1"), &[&clean("n2")]);
        assert_eq!(
            texts,
            [(
                "n3’s clock is outvoted: 5.000 s ahead of the clocks that agree, by n1’s measurement."
                    .to_owned(),
                true
            )]
        );
        assert_eq!(
            clock_events_between(Some(&clean("n1")), &names("n1"), &[])[0].0,
            "n3"
        );
        assert!(events(&clean("n2"), &names("n2"), &[&names("n1")]).is_empty());
        assert!(events(&names("n1"), &clean("n1"), &[&names("n2")]).is_empty());
        assert_eq!(
            events(&names("n2"), &clean("n2"), &[&clean("n1")]),
            [("n3’s clock agrees again.".to_owned(), false)]
        );
    }

    #[test]
    fn a_fault_is_reported_when_it_is_injected_and_not_while_it_grows() {
        let faulty = |skew_ms, drift_ppm, offset_ms| {
            let injected = Some(InjectedFault {
                skew_ms,
                drift_ppm,
                offset_ms,
            });
            status(
                "n3",
                ClockStatus {
                    injected,
                    ..ClockStatus::default()
                },
            )
        };
        let right = status("n3", ClockStatus::default());
        let last_text =
            |before: &NodeStatus, after: &NodeStatus| events(before, after, &[]).pop().map(|(text, _)| text);
        let skewed = faulty(5_000.0, -30.0, 5_000.0);
        assert_eq!(
            last_text(&right, &skewed).as_deref(),
            Some("n3’s clock was made false on purpose: 5.000 s ahead, running 30 ppm slow.")
        );
        assert_eq!(last_text(&skewed, &faulty(5_000.0, -30.0, 4_999.0)), None);
        assert_eq!(
            last_text(&skewed, &faulty(0.0, 0.0, 0.0)).as_deref(),
            Some("n3’s clock is no longer made false.")
        );
        assert_eq!(
            last_text(&skewed, &faulty(0.0, 0.0, 4_999.0)).as_deref(),
            Some("n3’s clock was made false on purpose: 4.999 s ahead.")
        );
    }
}
