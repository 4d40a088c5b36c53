//! The table of the three clocks of each node: the machine's clock, cluster time and the Lamport clock. The table also
//! shows the drift, the steps and the injected faults of the machine's clock.

use leptos::prelude::*;
use wiber_api::{
    injected::clock_fault as injected,
    view::NodeView,
    words::{NBSP, ahead_or_behind, count_with_noun, error_bound, group_digits},
};
use wiber_protocol::status::InjectedFault;

use super::{TimeFacts, cells::drift_text};
use crate::{
    live::{Live, use_live},
    reactive::{derived, each_name, memo},
    ui::glossary::{Word, explained},
};

/// The texts in the table row of one node.
#[derive(Clone, Debug, Default, PartialEq)]
struct Row {
    live: bool,
    machine: String,
    cluster: String,
    lamport: String,
    drift: String,
    steps: String,
    injected: String,
    violations: u64,
}

fn row(node: &NodeView, time_of_day: impl Fn(i64) -> String) -> Row {
    let Some(status) = &node.status else {
        return Row {
            machine: "no status yet".to_owned(),
            ..Row::default()
        };
    };
    let clock = &status.clock;
    let precise = |us: i64| {
        format!(
            "{}{NBSP}{:03}",
            time_of_day(us.div_euclid(1_000)),
            us.rem_euclid(1_000)
        )
    };
    let fault = injected(clock);
    Row {
        live: node.live,
        machine: precise(status.at_us),
        cluster: match (clock.cluster_us, clock.error_bound_ms) {
            (Some(us), Some(bound_ms)) => format!("{} {}", precise(us), error_bound(bound_ms)),
            (Some(us), None) => format!("{}, unbounded", precise(us)),
            (None, _) => "unknown".to_owned(),
        },
        lamport: group_digits(clock.lamport)
            + if clock.lamport_start > Some(0) {
                ", after jumps at restarts"
            } else {
                ""
            },
        drift: drift_text(clock.drift_ppm, None).unwrap_or_else(|| "unknown".to_owned()),
        steps: format!(
            "{}, cluster time {}",
            count_with_noun(clock.clock_steps, "step", "steps"),
            group_digits(clock.cluster_steps)
        ),
        injected: fault.map_or_else(|| "nothing".to_owned(), |fault| describe_fault(&fault)),
        violations: clock.lamport_violations,
    }
}

/// Describes an injected clock fault: `5.000 s ahead, drifting +30.0 ppm`.
pub fn describe_fault(fault: &InjectedFault) -> String {
    let shift = ahead_or_behind(fault.offset_ms);
    match drift_text(Some(fault.drift_ppm).filter(|ppm| *ppm != 0.0), None) {
        Some(drift) => format!("{shift}, drifting {drift}"),
        None => shift,
    }
}

#[component]
pub fn EachClock(facts: TimeFacts) -> impl IntoView {
    let live = use_live();
    let ids = memo(move || live.node_ids());
    let violations = memo(move || {
        live.nodes()
            .iter()
            .filter_map(|node| node.status.as_ref())
            .map(|status| status.clock.lamport_violations)
            .sum::<u64>()
    });
    view! {
        <section class="each-section" aria-labelledby="each">
            <div class="title">
                <h2 id="each">"The three clocks of each node"</h2>
                <p>"As last reported by each node."</p>
            </div>
            <div class="set">
                <table class="each">
                    <thead>
                        <tr>
                            <th scope="col">"node"</th>
                            <th scope="col">"machine clock, " <code>"ts"</code></th>
                            <th scope="col">{explained(Word::ClusterTime, "cluster time")} ", " <code>"corrected_ts"</code></th>
                            <th scope="col">"Lamport clock, " <code>"logical_time"</code></th>
                            <th scope="col">"drift"</th>
                            <th scope="col">"clock steps"</th>
                            <th scope="col">"injected"</th>
                        </tr>
                    </thead>
                    <tbody>
                        {each_name(ids, move |id| view! { <EachRow id facts /> }.into_any())}
                    </tbody>
                </table>
            </div>
            <p class="read">
                "Every message carries all three. A " <i>"step"</i> " is a sudden jump of a clock. The "
                {explained(Word::Lamport, "Lamport clock")}
                " counts events, from 0 in a new cluster. A restarted node skips up to 25 million values that it may have used, and the others follow as soon as they hear from it."
            </p>
            <p class="read" data-violations=derived(move || violations.get().to_string())>
                <span class:alarm=derived(move || { violations.get() > 0 })>
                    {derived(move || lamport_order(violations.get()))}
                </span>
            </p>
        </section>
    }
    .into_any()
}

/// Returns a sentence that says whether the Lamport times are in order. `violations` is the number of messages that
/// were not received at a higher Lamport time than they were sent.
fn lamport_order(violations: u64) -> String {
    match violations {
        0 => "In Lamport time, every receive was later than its send: no node has recorded a violation."
            .to_owned(),
        count => format!(
            "Lamport order was violated: {} not later than the send.",
            if count == 1 {
                "one receive was".to_owned()
            } else {
                format!("{} receives were", group_digits(count))
            }
        ),
    }
}

#[component]
fn EachRow(#[prop(into)] id: String, facts: TimeFacts) -> impl IntoView {
    let live: Live = use_live();
    let name = id.clone();
    let row = {
        let id = id.clone();
        memo(move || row(&live.node(&id), |at_ms| live.time_of_day(at_ms)))
    };
    let is_outvoted = derived(move || facts.picture.with(|picture| picture.clocks.is_outvoted(&id)));
    let part = move |read: fn(&Row) -> String| derived(move || row.with(read));
    view! {
        <tr class:ghost=derived(move || row.with(|row| !row.live))>
            <th scope="row">{name}</th>
            <td class="m" class:alarm=is_outvoted data-label="ts">
                {part(|row| row.machine.clone())}
            </td>
            <td class="m" data-label="corrected_ts">
                {part(|row| row.cluster.clone())}
            </td>
            <td class="m" data-label="logical_time">
                {part(|row| row.lamport.clone())}
            </td>
            <td class="m" data-label="drift">
                {part(|row| row.drift.clone())}
            </td>
            <td data-label="clock steps">{part(|row| row.steps.clone())}</td>
            <td data-label="injected">{part(|row| row.injected.clone())}</td>
        </tr>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::{
        fixture::{one_wrong_clock, unstarted_node},
        words::time_of_day,
    };

    #[test]
    fn a_row_shows_each_clock_separately() {
        let row_texts = row(&one_wrong_clock()[2], |at_ms| time_of_day(at_ms, 0));
        assert_eq!(row_texts.machine, "01:10:00.250\u{a0}000");
        assert!(row_texts.cluster.ends_with("± 14\u{a0}µs") || row_texts.cluster.contains("14\u{a0}µs"));
        assert_eq!(row_texts.lamport, "94,564,218");
        assert_eq!(row_texts.drift, "+0.2\u{a0}ppm");
        assert_eq!(row_texts.injected, "5.000\u{a0}s ahead");
        assert_eq!(
            row(&unstarted_node("n1"), |_| String::new()).machine,
            "no status yet"
        );
    }

    #[test]
    fn violations_of_the_lamport_order_are_counted() {
        assert!(lamport_order(0).contains("no node has recorded a violation"));
        assert!(lamport_order(1).contains("one receive was not later"));
        assert!(lamport_order(1_200).contains("1,200 receives were not later"));
    }
}
