//! Says in words what a fault will do, given the faults that are already in effect.

use wiber_api::{
    injected::describe,
    words::{NBSP, join_with_and},
};
use wiber_protocol::status::{Fault, FaultKind};

use super::model::{Model, PublishForecast};

/// If a clock is off by at least this many milliseconds, the forecast says that the other nodes will outvote it. The
/// value is far larger than the error that the nodes tolerate.
const OUTVOTED_CLOCK_ERROR_MS: i32 = 2_000;

/// Returns why `fault` cannot be set now, or `None` if it can be set.
pub(super) fn unavailable_reason(model: &Model, fault: &Fault) -> Option<String> {
    let why = if fault.kind == FaultKind::Freeze && fault.amount == 0 {
        return None;
    } else if !model.running.contains(&fault.node) {
        "is not running, or takes no part in the cluster"
    } else if !model.is_up(&fault.node) {
        "is frozen: resume it first"
    } else if !model.allowing.contains(&fault.node) {
        "runs without --allow-faults, or is an older version"
    } else {
        return None;
    };
    Some(format!("{} {why}.", fault.node))
}

/// Describes the direct effect of `fault`, and then its effect on publishing.
pub(super) fn describe_fault_effect(model: &Model, fault: &Fault) -> String {
    let after = model.with_fault(fault);
    let (node, to) = (&fault.node, fault.to.as_deref().unwrap_or_default());
    let direct = match fault.kind {
        _ if fault.amount == 0 => format!("After healing, {}.", describe(fault)),
        FaultKind::Clock => return describe_clock_effect(&after, fault),
        FaultKind::Cut if model.leads(node) => format!("{to} no longer hears the leader."),
        FaultKind::Cut if model.leads(to) => format!("The leader gets no answers from {node}."),
        FaultKind::Cut => format!("{node} and {to} cannot elect each other."),
        FaultKind::Delay => "Everything arrives later.".to_owned(),
        FaultKind::Loss => "TCP sends lost packets again.".to_owned(),
        FaultKind::Disk => format!("{node} confirms entries later."),
        FaultKind::Freeze => format!("{node} stands still, with its connections open."),
    };
    match after.publish_forecast() {
        same @ PublishForecast::Continues { .. }
            if same == model.publish_forecast() && fault.amount != 0 && fault.kind != FaultKind::Loss =>
        {
            format!("{direct} Publishing goes on as it is: the fastest majority is enough.")
        }
        _ => format!("{direct} {}", describe_publish_effect(&after)),
    }
}

fn describe_clock_effect(after: &Model, fault: &Fault) -> String {
    let node = &fault.node;
    let mut right = after.reachable_voters(node);
    right.retain(|voter| after.fault_amount(FaultKind::Clock, voter, None) == 0);
    let verdict = if right.len() < after.majority() {
        format!("{node} reaches no majority of right clocks to outvote it.")
    } else if fault.amount.abs() < OUTVOTED_CLOCK_ERROR_MS {
        "The others measure the error, and may tolerate it.".to_owned()
    } else {
        format!("The others outvote {node}’s clock within seconds.")
    };
    format!("{verdict} The order of messages depends on no clock.")
}

/// Describes what the model's faults do to publishing.
pub(super) fn describe_publish_effect(model: &Model) -> String {
    match model.publish_forecast() {
        PublishForecast::Stops => "No node reaches a majority, so publishes wait or time out.".to_owned(),
        PublishForecast::DiskFull => "No majority has disk space, so publishes are refused.".to_owned(),
        PublishForecast::Unstable => {
            "Heartbeats time out: publishes are slow or stall, and the leader may change.".to_owned()
        }
        PublishForecast::Election { candidates, is_late } => {
            let when = if is_late || model.heartbeat_ms >= 1_000 {
                "after some seconds"
            } else {
                "in about a second"
            };
            let who = match candidates[..] {
                [only] => format!("Only {only} reaches a majority, and can lead if its log is complete"),
                _ => format!("{} can elect a leader {when}", join_with_and(&candidates)),
            };
            format!("{who}. Publishes stall until clients try that leader.")
        }
        PublishForecast::Continues {
            through,
            added_ms,
            is_lossy,
        } => {
            let mut parts = vec!["Publishing goes on".to_owned()];
            if through.len() < model.voters.len() {
                parts.push(format!(" through {}", join_with_and(&through)));
            }
            if added_ms > 0 {
                parts.push(format!(", at least {added_ms}{NBSP}ms slower"));
            }
            if is_lossy {
                parts.push(format!("; now and then a publish waits 200{NBSP}ms or more"));
            }
            parts.concat() + "."
        }
    }
}
