//! The figure that compares the clocks of all nodes. Each clock is drawn as a bar that spans its measured offset ± its
//! error bound. A shaded band marks the range where the majority agrees. A line below shows how many bars overlap at
//! each offset.
//!
//! All positions are percentages, because the server does not know the width of the figure.

use leptos::prelude::*;
use wiber_api::{
    node_state::NodeState,
    view::NodeView,
    words::{NBSP, age, clock_difference, offset_and_bound, signed},
};

use super::{
    TimeFacts,
    clocks::{Agreement, Clock, Clocks, OffsetOrigin, state_word},
    icons::{agreement_colour, agreement_shape, icon},
    scale::{Scale, TICKS},
    steps::{self, highest},
};
use crate::{
    live::use_live,
    reactive::{derived, each_name, memo},
    ui::{
        glossary::{Word, explained},
        percent,
    },
};

/// The texts and positions in one node's row of the figure.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub agreement: Agreement,
    pub word: &'static str,
    /// The CSS class that gives the node's name the colour of its role.
    pub name_class: &'static str,
    /// The positions of the bar's dot, left end and right end, in percent. `None` if there is no measurement or the
    /// offset does not fit into the figure.
    pub bar: Option<(f64, f64, f64)>,
    /// Set if the clock's offset is off the figure's scale. Holds the edge at which the clock is drawn instead, and the
    /// offset as text.
    pub edge: Option<(Edge, String)>,
    /// The position of the clock's actual offset, in percent. `None` if it is unknown or does not fit into the figure.
    pub truth_x: Option<f64>,
    pub number: String,
    pub truth: String,
    pub note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge {
    Left,
    Right,
}

/// Returns the figure's row for `node`. For an offline node, the row shows the age of its last status at `now_ms`.
pub fn row(node: &NodeView, clocks: &Clocks, scale: Scale, now_ms: i64) -> Row {
    let unknown = Clock {
        id: node.id.clone(),
        agreement: Agreement::Offline,
        estimate: None,
        is_measured_by_reference: false,
        actual_offset_ms: None,
        reason: None,
    };
    let clock = clocks.clock(&node.id).unwrap_or(&unknown);
    let is_far = |ms: f64| !scale.can_show(ms);
    let near = clock.estimate.filter(|estimate| !is_far(estimate.offset_ms));
    let far = clock.estimate.filter(|estimate| is_far(estimate.offset_ms));
    Row {
        agreement: clock.agreement,
        word: state_word(node, clock.agreement),
        name_class: NodeState::of(node).colour().class(),
        bar: near.map(|estimate| {
            (
                scale.x(estimate.offset_ms),
                scale.x(estimate.lowest_ms()),
                scale.x(estimate.highest_ms()),
            )
        }),
        edge: far.map(|estimate| {
            let side = if estimate.offset_ms < 0.0 {
                Edge::Left
            } else {
                Edge::Right
            };
            let sign = if estimate.offset_ms < 0.0 { '−' } else { '+' };
            (side, format!("{sign}{}", clock_difference(estimate.offset_ms)))
        }),
        truth_x: clock
            .actual_offset_ms
            .filter(|truth_ms| !is_far(*truth_ms))
            .map(|truth_ms| scale.x(truth_ms)),
        number: match (clock.estimate, &clocks.origin) {
            (None, _) => "not measured".to_owned(),
            (Some(_), OffsetOrigin::ClockOf(id)) if *id == clock.id => "reference".to_owned(),
            (Some(estimate), _) => offset_and_bound(estimate.offset_ms, estimate.bound_ms),
        },
        truth: clock.actual_offset_ms.map_or_else(String::new, |truth_ms| {
            format!("actual {}{NBSP}ms", signed(truth_ms, 3))
        }),
        note: clock_note(node, clock, clocks, now_ms),
    }
}

fn clock_note(node: &NodeView, clock: &Clock, clocks: &Clocks, now_ms: i64) -> String {
    if clock.agreement == Agreement::Offline && node.live {
        return "its clock does not count".to_owned();
    }
    if clock.agreement == Agreement::Offline {
        return match (node.status_at_ms, &node.status) {
            (Some(heard_at_ms), Some(_)) => {
                let ms = u64::try_from(now_ms - heard_at_ms).unwrap_or(0);
                format!("last status {} ago", age(ms / 1_000 * 1_000))
            }
            _ => String::new(),
        };
    }
    if let Some(reason) = &clock.reason {
        return reason.clone();
    }
    match &clocks.reference {
        Some(reference) if clock.is_measured_by_reference => format!("measured by {reference}"),
        _ => String::new(),
    }
}

/// Returns the SVG path and the caption of a line that shows how many clocks agree on each offset. Each clock is drawn
/// as a bar, and clocks agree where their bars overlap.
///
/// If no majority agrees anywhere, tries again with the bars widened by the nodes' tolerance. Returns `None` if that
/// fails too, or if there is only one clock.
pub(super) fn step_line(clocks: &Clocks, scale: Scale) -> Option<(String, String)> {
    let all = clocks.clocks.len();
    let line = |widen_ms: f64| {
        let live = clocks
            .clocks
            .iter()
            .filter(|clock| clock.agreement != Agreement::Offline);
        let intervals: Vec<(f64, f64)> = live
            .filter_map(|clock| clock.estimate)
            .map(|estimate| (estimate.lowest_ms() - widen_ms, estimate.highest_ms() + widen_ms))
            .collect();
        let (lo_ms, hi_ms) = scale.ends_ms();
        let steps = steps::steps(&intervals, lo_ms, hi_ms);
        let best = highest(&steps).filter(|best| best.count >= clocks.majority())?;
        let (count, wide) = (best.count, clock_difference(best.to_ms - best.from_ms));
        let words = if widen_ms > 0.0 {
            format!(
                "{count} of {all} bars overlap here if widened by {} ({wide} wide)",
                clock_difference(widen_ms)
            )
        } else {
            format!("{count} of {all} bars overlap here ({wide} wide)")
        };
        Some((steps::path(&steps, scale, all), words))
    };
    (all > 1).then(|| line(0.0).or_else(|| line(clocks.tolerance_ms)))?
}

#[component]
pub fn ClockFigure(facts: TimeFacts) -> impl IntoView {
    let live = use_live();
    let ids = memo(move || live.node_ids());
    let picture = facts.picture;
    let of_line = move |read: fn(&(String, String)) -> String| {
        derived(move || {
            picture
                .with(|picture| picture.line.as_ref().map(read))
                .unwrap_or_default()
        })
    };
    view! {
        <section class="claims-section" aria-labelledby="claims">
            <div class="title">
                <h2 id="claims">"Offset of each clock"</h2>
                <p>{derived(move || picture.with(|picture| legend_text(&picture.clocks)))}</p>
            </div>
            <div class="set claims">
                {each_name(ids, move |id| view! { <ClaimRow id facts /> }.into_any())}
                <div class="claim-row step-row">
                    <div class="claim-who"></div>
                    <div class="claim-axis" aria-hidden="true">
                        {band(facts)}
                        <svg
                            viewBox=derived(move || {
                                picture.with(|picture| format!("0 0 100 {}", picture.clocks.clocks.len().max(1)))
                            })
                            preserveAspectRatio="none"
                        >
                            <path d=of_line(|line| line.0.clone()) />
                        </svg>
                    </div>
                    <p class="claim-words small q">{of_line(|line| line.1.clone())}</p>
                </div>
                <div class="claim-row ticks-row" aria-hidden="true">
                    <div class="claim-who"></div>
                    <div class="claim-axis">
                        {(0..TICKS)
                            .map(|place| {
                                let x = derived(move || picture.with(|picture| percent(picture.scale.ticks()[place].0)));
                                let text = derived(move || {
                                    picture.with(|picture| picture.scale.ticks()[place].1.clone())
                                });
                                view! {
                                    <span class="axis-tick" class:minor={place % 2 == 1} style:--x=x>
                                        {text}
                                    </span>
                                }
                            })
                            .collect_view()}
                    </div>
                </div>
            </div>
            <p class="read">
                "A dot shows how far a machine’s clock is from " {explained(Word::ClusterTime, "cluster time")}
                ". Its bar is the error bound: the true offset lies somewhere on it. The line below counts the overlapping bars. A clock that contradicts the "
                {explained(Word::Majority, "majority")} " is " <i>"outvoted"</i>
                ": it counts as wrong and is ignored. A clock that is far off is shown at the edge."
                <span hidden=derived(move || picture.with(|picture| picture.band.is_none()))>
                    " The majority agrees on the shaded range."
                </span>
            </p>
        </section>
    }
    .into_any()
}

fn legend_text(clocks: &Clocks) -> String {
    match &clocks.origin {
        OffsetOrigin::Unknown => "No clock has been measured yet.".to_owned(),
        OffsetOrigin::ClusterTime => "Zero is cluster time. Clocks to the right are ahead.".to_owned(),
        OffsetOrigin::ClockOf(id) => format!("There is no cluster time yet. Zero is the clock of {id}."),
    }
}

/// Draws a mark between two x positions, which `ends` returns in percent. The mark is hidden while `ends` returns
/// `None`.
fn mark(class: &'static str, ends: impl Fn() -> Option<(f64, f64)> + Send + Sync + 'static) -> AnyView {
    let style = derived(move || match ends() {
        None => "display:none".to_owned(),
        Some((from, to)) if to > from => format!("left:{};width:{}", percent(from), percent(to - from)),
        Some((at, _)) => format!("left:{}", percent(at)),
    });
    view! { <i class=class style=style></i> }.into_any()
}

/// Draws one row's part of the shaded band. The band marks the range of offsets where the majority agrees.
fn band(facts: TimeFacts) -> AnyView {
    mark("claim-band", move || facts.picture.with(|picture| picture.band))
}

#[component]
fn ClaimRow(#[prop(into)] id: String, facts: TimeFacts) -> impl IntoView {
    let live = use_live();
    let name = id.clone();
    let row = memo(move || {
        let node = live.node(&id);
        let now_ms = if node.live { 0 } else { live.now_ms() };
        facts
            .picture
            .with(|picture| row(&node, &picture.clocks, picture.scale, now_ms))
    });
    let part = move |read: fn(&Row) -> String| derived(move || row.with(read));
    view! {
        <div
            class=part(|row| format!("claim-row clock {}", agreement_colour(row.agreement).class()))
            role="group"
            aria-label=format!("The clock of {name}")
            data-clock=name.clone()
            data-agreement=part(|row| row.agreement.word().to_owned())
        >
            <h3 class=part(|row| format!("claim-who {}", row.name_class))>{name.clone()}</h3>
            <div class="claim-axis" aria-hidden="true">
                {band(facts)} <i class="claim-zero"></i>
                {mark("claim-bar", move || row.with(|row| row.bar.map(|bar| (bar.1, bar.2))))}
                {mark("claim-dot", move || row.with(|row| row.bar.map(|bar| (bar.0, bar.0))))}
                {mark("claim-truth", move || row.with(|row| row.truth_x.map(|x| (x, x))))}
                <span class=part(|row| edge_class(row).to_owned())>
                    <b>{part(|row| row.edge.as_ref().map_or_else(String::new, |edge| edge.1.clone()))}</b>
                    <svg viewBox="0 0 14 10" aria-hidden="true" focusable="false">
                        <path d="M0 5h13M9 1l4 4-4 4" />
                    </svg>
                </span>
            </div>
            <p class="claim-words">
                <span class="num">{part(|row| row.number.clone())}</span>
                <span class="claim-state">
                    {icon(part(|row| agreement_shape(row.agreement).to_owned()))}
                    <b>{part(|row| row.word.to_owned())}</b>
                </span>
                <span class="num truth">{part(|row| row.truth.clone())}</span>
                <span class="small q note">{part(|row| row.note.clone())}</span>
            </p>
        </div>
    }
    .into_any()
}

fn edge_class(row: &Row) -> &'static str {
    match row.edge {
        None => "claim-edge absent",
        Some((Edge::Left, _)) => "claim-edge left",
        Some((Edge::Right, _)) => "claim-edge right",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::extents;
    use wiber_api::fixture::{clocks_agree, one_wrong_clock, unsynchronised};

    fn row_of_node(nodes: &[NodeView], place: usize) -> Row {
        let clocks = Clocks::from_nodes(nodes);
        let scale = Scale::fitting_extents(&extents(&clocks), None);
        row(&nodes[place], &clocks, scale, 1_041_000)
    }

    #[test]
    fn an_outvoted_clock_is_shown_at_the_edge_with_its_offset_and_the_actual_offset() {
        let row = row_of_node(&one_wrong_clock(), 2);
        assert_eq!((row.word, row.bar), ("outvoted", None));
        assert_eq!(row.edge, Some((Edge::Right, "+5.000\u{a0}s".into())));
        assert!(row.truth.starts_with("actual +5,000.00"), "{}", row.truth);
        assert!(row.note.contains("ahead of the two clocks"));
        let agreeing = row_of_node(&one_wrong_clock(), 0);
        let (_, from, to) = agreeing.bar.expect("it is on the scale");
        assert!(to - from > 10.0, "the interval is still visible: {from} to {to}");
    }

    #[test]
    fn a_failed_node_shows_the_age_of_its_last_status() {
        let mut nodes = clocks_agree();
        nodes[2].live = false;
        nodes[2].process = wiber_api::view::ProcessState::Exited {
            how: "killed (SIGKILL)".into(),
            at_ms: 0,
            expected: false,
        };
        let row = row_of_node(&nodes, 2);
        assert_eq!(
            (row.word, row.note.as_str()),
            ("failed", "last status 41\u{a0}s ago")
        );
    }

    #[test]
    fn the_reference_clock_shows_no_offset_without_cluster_time() {
        let row = row_of_node(&unsynchronised(), 0);
        assert_eq!((row.number.as_str(), row.word), ("reference", "not synchronised"));
        assert_eq!(row.note, "Too few clocks answer");
    }

    #[test]
    fn the_step_line_needs_overlapping_bars_of_a_majority() {
        let clocks = Clocks::from_nodes(&clocks_agree());
        let scale = Scale::fitting_extents(&extents(&clocks), None);
        let (_, words) = step_line(&clocks, scale).expect("three bars overlap");
        assert!(words.starts_with("3 of 3 bars overlap here ("), "{words}");
        let mut apart = clocks;
        for (place, clock) in apart.clocks.iter_mut().enumerate() {
            if let Some(estimate) = &mut clock.estimate {
                estimate.offset_ms = [-1.0, 0.0, 1.0][place];
            }
        }
        let scale = Scale::fitting_extents(&extents(&apart), None);
        let (_, words) = step_line(&apart, scale).expect("they overlap if widened by a millisecond");
        assert!(
            words.starts_with("3 of 3 bars overlap here if widened by 1"),
            "{words}"
        );
        apart.tolerance_ms = 0.1;
        assert_eq!(step_line(&apart, scale), None);
    }
}
