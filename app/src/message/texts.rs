//! The headline and the latency breakdown on the page about one message.

use wiber_api::{
    message::{FollowedMessage, MessageSpan, MessageStep as Step, MessageWay},
    words::{duration_from_us, group_digits, us_as_millis},
};

/// Returns the headline in three parts. The page shows the middle part in green.
pub(super) fn headline(message: &FollowedMessage, way: &MessageWay) -> [String; 3] {
    let name = match &message.excerpt {
        Some(excerpt) => format!("“{excerpt}”"),
        None => format!(
            "Message {} of {}",
            group_digits(message.place.offset),
            message.place.topic
        ),
    };
    let Some(safe_us) = way.safe_us else {
        let how = if has_recorded_steps(way) {
            "only partly"
        } else {
            "not"
        };
        return [
            format!("{name} is "),
            "safe".into(),
            format!(", but its way is {how} in the trace"),
        ];
    };
    let after = |step: Step| {
        let end_us = way.spans.iter().find(|span| span.step == step)?.end_us?;
        Some(format!(" and {} after {}", step.name(), duration_from_us(end_us)))
    };
    let rest = after(Step::Delivered).or_else(|| after(Step::Acknowledged));
    [
        format!("{name} was "),
        format!("safe after {}", duration_from_us(safe_us)),
        rest.unwrap_or_default(),
    ]
}

/// Returns whether any step after the first one was recorded.
pub(super) fn has_recorded_steps(way: &MessageWay) -> bool {
    way.spans.iter().skip(1).any(|span| span.end_us.is_some())
}

/// Returns a breakdown of the time until the commit, for example `disk 0.76 + network 0.65 + in the nodes 0.07 = 1.48
/// ms`.
pub(super) fn latency_sum_text(way: &MessageWay) -> Option<String> {
    let safe_us = way.safe_us.filter(|_| way.missing.is_empty())?;
    let before = || {
        way.spans
            .iter()
            .take_while(|span| span.step != Step::Committed)
            .filter(|span| span.waited)
    };
    let disk = before()
        .find(|span| span.step == Step::Flushed)
        .and_then(MessageSpan::took_us)?;
    let network: i64 = before()
        .filter_map(|span| span.hop.as_ref())
        .map(|hop| hop.arrived_us - hop.sent_us)
        .sum();
    let [disk, network, rest, all] = [disk, network, safe_us - disk - network, safe_us].map(us_as_millis);
    Some(format!(
        "disk {disk} + network {network} + in the nodes {rest} = {all} ms"
    ))
}
