//! The log figure, which shows the logs of all nodes on one shared scale. Positions are percentages, so the server can
//! render the figure without knowing its width, and the layout does not shift when data arrives.

pub mod axis;
pub mod bars;
pub mod marks;
mod terms;

use std::fmt::Write;

use axis::{Axis, STEP_ENTRIES, status_if_formed};
use bars::{BAR_HEIGHT, EntryState};
use leptos::prelude::*;
use marks::{Mark, POSITIONS, Side};
use wiber_api::{
    log_match::{self, Entries},
    view::NodeView,
    words::{bytes, compact, count_with_noun, group_digits, split_last_digits},
};
use wiber_protocol::status::{NodeStatus, Role};

use crate::{
    markup::{Markup, markup_signal},
    past::use_recording,
    reactive::{derived, memo},
    ui::{
        glossary::{Word, explained_text},
        percent,
    },
};

/// The two scales above all rows: one for the whole log, and one for its last [`axis::WINDOW`] entries.
#[component]
pub fn FigureAxis(axis: Memo<Option<Axis>>) -> impl IntoView {
    let ticks = move || {
        axis.get()
            .map(|axis| axis.ticks().collect::<Vec<_>>())
            .unwrap_or_default()
    };
    let commit = memo(move || axis.get().and_then(|axis| axis.commit));
    let commit_x = memo(move || {
        axis.get()
            .and_then(|axis| axis.window_x_percent(axis.commit.as_ref()?.index()))
    });
    view! {
        <div class="log axis" aria-hidden="true">
            <div class="whole">
                <span class="axis-name">
                    <span class="long">"the whole log"</span>
                    <span class="short">"all"</span>
                </span>
                <span class="axis-tick first" style:--x="0%">
                    {derived(move || axis.get().map(|axis| compact(axis.start)))}
                </span>
                <span class="axis-tick last" style:--x="100%">
                    {derived(move || axis.get().map(|axis| compact(u64::try_from(axis.last_window_index()).unwrap_or(0))))}
                </span>
            </div>
            <div class="window">
                <span class="axis-name">{memo(move || format!("the last {} entries", axis.read().as_ref().map_or(axis::WINDOW, |axis| axis.window)))}</span>
                <span
                    class="axis-commit"
                    class:absent=move || commit_x.get().is_none()
                    style:--x=move || percent(commit_x.get().unwrap_or(0.0))
                >
                    <span>{derived(move || commit.get().map(|commit| commit.name()))}</span>
                </span>
                {move || {
                    ticks()
                        .into_iter()
                        .enumerate()
                        .map(|(place, index)| {
                            let x = axis.get_untracked().and_then(|axis| axis.window_x_percent(index)).unwrap_or(0.0);
                            view! {
                                <span class="axis-tick" class:first=place == 0 class:minor=place % 2 == 1 style:--x=percent(x)>
                                    {tick_label(index, place == 0)}
                                </span>
                            }
                        })
                        .collect_view()
                }}
            </div>
        </div>
    }
    .into_any()
}

/// Returns the label of a tick: the whole log index if `whole` is true, otherwise only its last three digits.
fn tick_label(index: u64, whole: bool) -> String {
    if whole || index < 1_000 {
        group_digits(index)
    } else {
        format!("{:03}", index % 1_000)
    }
}

/// The figure of one node's log. The log of a node that is not live is drawn from the node's last status.
#[component]
pub fn LogFigure(node: Memo<NodeView>, axis: Memo<Option<Axis>>) -> impl IntoView {
    // For a node without a log, nothing is drawn.
    let drawn = memo(move || {
        let axis = axis.get()?;
        node.with(|node| status_if_formed(node).cloned())
            .map(|status| (axis, status))
    });
    let replaced = discarded_entries(node);
    let ribbon = memo(move || match &*drawn.read() {
        Some((axis, status)) => terms::ribbon(axis, status, replaced.get()),
        None => Markup::default(),
    });
    let label = memo(move || description(&node.read(), axis.read().as_ref()));
    let off_scale = memo(move || {
        let drawn = drawn.read();
        let (axis, status) = drawn.as_ref()?;
        axis.window_x_percent(status.last_log_index)
            .is_none()
            .then(|| off_scale_text(axis, status))
    });
    let commit_x = memo(move || {
        axis.get()
            .and_then(|axis| axis.window_x_percent(axis.commit.as_ref()?.index()))
    });
    view! {
        <div class="log" role="img" aria-label=move || label.get()>
            <Whole node drawn />
            <div class="window" aria-hidden="true">
                <i
                    class="guide"
                    class:absent=move || commit_x.get().is_none()
                    style:--x=move || percent(commit_x.get().unwrap_or(0.0))
                ></i>
                <Bars drawn />
                <div class="term-ribbon" inner_html=markup_signal(move || ribbon.get())></div>
                <UpperMarks drawn replaced />
                <PositionMarks drawn />
                <p class="off-scale" hidden=move || off_scale.get().is_none()>
                    {off_scale}
                </p>
            </div>
        </div>
    }
    .into_any()
}

type AxisAndStatus = Memo<Option<(Axis, NodeStatus)>>;

/// Returns the log entries that the node discarded most recently. Detects only discards that happen while this figure
/// is shown.
fn discarded_entries(node: Memo<NodeView>) -> Memo<Option<Entries>> {
    let seen = StoredValue::new((NodeStatus::default(), None));
    memo(move || {
        let status = node.read().status.clone()?;
        let (before, entries) = &mut *seen.write_value();
        *entries = log_match::discarded_entries(before, &status)
            .or(entries.filter(|_| before.raft_id == status.raft_id));
        // Forget the discarded entries if time has gone backwards. That happens when the user rewinds a recording,
        // possibly to a moment before the entries were discarded.
        if status.clock.lamport < before.clock.lamport {
            *entries = None;
        }
        *before = status;
        *entries
    })
}

/// Returns a memo that computes one part of the figure by calling `of`. While the node has no log, the memo holds
/// `T::default()`.
fn figure_part<T: Default + PartialEq + Send + Sync + 'static>(
    drawn: AxisAndStatus,
    of: fn(&Axis, &NodeStatus) -> T,
) -> Memo<T> {
    memo(move || match &*drawn.read() {
        Some((axis, status)) => of(axis, status),
        None => T::default(),
    })
}

/// The strip that shows the whole log, from the first retained entry to the last entry.
#[component]
fn Whole(node: Memo<NodeView>, drawn: AxisAndStatus) -> impl IntoView {
    let strip = memo(move || {
        drawn.read().as_ref().map(|(axis, status)| {
            let from = axis.strip_x_percent(status.first_log_index);
            (
                from,
                (axis.strip_x_percent(status.last_log_index) - from).max(0.0),
            )
        })
    });
    let start = memo(move || drawn.read().as_ref().map(|(_, status)| status.first_log_index));
    let size = memo(move || {
        node.with(|node| node.status.as_ref().map(|status| status.storage.clone()))
            .filter(|storage| storage.segments > 0)
            .map(|storage| {
                (
                    count_with_noun(storage.segments, "segment", "segments"),
                    bytes(storage.bytes),
                )
            })
    });
    view! {
        <div class="whole" aria-hidden="true">
            <i
                class="strip"
                class:absent=move || strip.get().is_none()
                style:left=move || percent(strip.get().map_or(0.0, |strip| strip.0))
                style:width=move || percent(strip.get().map_or(0.0, |strip| strip.1))
            ></i>
            <div class="whole-words" class:absent=move || start.get().is_none()>
                <span>"log start"</span>
                <span class="m">{derived(move || start.get().map(group_digits))}</span>
                <span class="q">{derived(move || size.get().map(|(segments, _)| segments))}</span>
                <span class="q">{derived(move || size.get().map(|(_, bytes)| bytes))}</span>
            </div>
        </div>
    }
}

/// The bars of the log entries, one SVG path for each [`EntryState`]. When the window moves by a step, the bars slide.
#[component]
fn Bars(drawn: AxisAndStatus) -> impl IntoView {
    let paths = figure_part(drawn, bars::paths);
    // A new origin changes the coordinates of all bars. Recreate the bars when the origin changes, so that CSS does not
    // animate them.
    let origin = memo(move || drawn.read().as_ref().map(|(axis, _)| bars::origin(axis)));
    let shift = memo(move || {
        drawn
            .read()
            .as_ref()
            .map_or(0, |(axis, _)| bars::window_start_x(axis))
    });
    let view_box = memo(move || {
        let window = drawn
            .read()
            .as_ref()
            .map_or(axis::WINDOW, |(axis, _)| axis.window);
        format!("0 0 {window} {BAR_HEIGHT}")
    });
    view! {
        <svg class="bars" viewBox=view_box preserveAspectRatio="none" focusable="false">
            {move || {
                origin.get();
                view! {
                    <g class="bars-slide" style:transform=move || format!("translateX({}px)", -shift.get())>
                        {EntryState::ALL
                            .into_iter()
                            .map(|state| {
                                view! {
                                    <path class=state.class() d=move || paths.with(|paths| paths[state as usize].clone()) />
                                }
                            })
                            .collect_view()}
                    </g>
                }
            }}
        </svg>
    }
}

#[component]
fn PositionMarks(drawn: AxisAndStatus) -> impl IntoView {
    let marks = figure_part(drawn, marks::position_marks);
    (0..POSITIONS.len())
        .map(|slot| {
            let mark = memo(move || marks.with(|marks| marks[slot].clone()));
            view! { <MarkView mark above=false /> }
        })
        .collect_view()
}

/// The labels above the bars.
#[component]
fn UpperMarks(drawn: AxisAndStatus, replaced: Memo<Option<Entries>>) -> impl IntoView {
    let marks = memo(move || match &*drawn.read() {
        Some((axis, status)) => marks::upper_marks(axis, status, replaced.get()),
        None => Vec::new(),
    });
    // Keep one element for each follower, so that no element is created or removed while the match indexes move.
    let slots = memo(move || match &*drawn.read() {
        Some((_, status)) if status.role == Role::Leader => status.peers.len(),
        _ => 1,
    });
    move || {
        (0..slots.get())
            .map(|slot| {
                let mark = memo(move || marks.with(|marks| marks.get(slot).cloned()));
                view! { <MarkView mark above=true /> }
            })
            .collect_view()
    }
}

#[component]
fn MarkView(mark: Memo<Option<Mark>>, above: bool) -> impl IntoView {
    let class = move || {
        mark.with(|mark| match mark {
            None => "mark absent".to_owned(),
            Some(mark) => {
                let side = if mark.side == Side::End { "end" } else { "start" };
                let place = if above { "above" } else { "below" };
                let off = if mark.off { " off" } else { "" };
                let bare = if mark.long.is_empty() { " bare" } else { "" };
                format!("mark {side} {place} {}{off}{bare}", mark.colour.class())
            }
        })
    };
    let text = move |pick: fn(&Mark) -> String| derived(move || mark.with(|mark| mark.as_ref().map(pick)));
    view! {
        <span
            class=class
            style:--x=move || percent(mark.with(|mark| mark.as_ref().map_or(0.0, |mark| mark.x)))
            style:--row=move || mark.with(|mark| mark.as_ref().map_or(0, |mark| mark.row)).to_string()
        >
            <span class="mark-text">
                <span class="long">{text(|mark| mark.long.clone())}</span>
                <span class="short">{text(|mark| mark.short.clone())}</span>
                " "
                <span class="head-digits">{text(|mark| split_last_digits(mark.index).0)}</span>
                <b>{text(|mark| split_last_digits(mark.index).1)}</b>
            </span>
        </span>
    }
}

fn off_scale_text(axis: &Axis, status: &NodeStatus) -> String {
    let behind = axis.reference.entries_behind(status);
    format!(
        "{} behind, not on this scale",
        count_with_noun(behind, "entry", "entries")
    )
}

/// Describes the log figure as text, for screen readers.
fn description(node: &NodeView, axis: Option<&Axis>) -> String {
    let Some(status) = status_if_formed(node) else {
        return format!("{} has no log yet", node.id);
    };
    let mut text = format!(
        "{}: log start {}, applied {}, commit {}, flushed {}, last {}",
        node.id,
        group_digits(status.first_log_index),
        group_digits(status.applied_index),
        group_digits(status.commit_index),
        group_digits(status.flushed_index),
        group_digits(status.last_log_index)
    );
    for peer in &status.peers {
        if let Some(index) = peer.match_index {
            // Writing to a string cannot fail.
            let _ = write!(text, ", match of {} {}", peer.id, group_digits(index));
        }
    }
    if let Some(run) = log_match::terms(status).last() {
        let _ = write!(
            text,
            ", term {} from entry {}",
            run.term,
            group_digits(run.first_index)
        );
    }
    if let Some(entries) = axis.and_then(|axis| axis.reference.entries_to_be_replaced(status)) {
        let _ = write!(text, ", doomed from entry {}", group_digits(entries.first_index));
    }
    text
}

/// The text beside the figure's title that explains how to read the figure.
pub fn legend(axis: Memo<Option<Axis>>) -> AnyView {
    let how = if use_recording().is_some_and(|past| !past.is_intact) {
        "Each bar is an entry, above its term. The positions are each node’s own claims, which may be false here.".into_any()
    } else {
        explained_text(
            "Each bar is an [entry], above its term. It is [flushed] to disk, [committed] once a [majority] has it, then \
         [applied]. The [Raft] [leader] tracks each follower’s [match].",
            &[
                Word::Entry,
                Word::Flush,
                Word::Commit,
                Word::Majority,
                Word::Applied,
                Word::Raft,
                Word::Leader,
                Word::Match,
            ],
        )
    };
    let scale = memo(move || {
        axis.get().map(|axis| {
            format!(
                "full height: {} records",
                group_digits(axis.full_bar_records.into())
            )
        })
    });
    view! { <p>{how}</p><p class="end">{scale}</p> }.into_any()
}

const _: () = assert!(axis::WINDOW % STEP_ENTRIES == 0);
