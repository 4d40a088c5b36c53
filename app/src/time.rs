//! The Time page shows how far each node's clock is from cluster time, and which clocks disagree with the majority. It
//! can also inject clock faults.
//!
//! The modules [`clocks`], [`headline`], [`scale`] and [`steps`] compute what the page shows. They are pure.

pub mod bound_check;
pub mod bound_check_view;
pub mod cells;
pub mod clocks;
pub mod each;
pub mod faults;
pub mod figure;
pub mod headline;
pub mod icons;
pub mod matrix;
pub mod scale;
pub mod steps;

use bound_check_view::BoundCheckFigure;
use clocks::{Agreement, Clocks};
use each::EachClock;
use faults::ClockFaults;
use figure::ClockFigure;
use leptos::prelude::*;
use leptos_meta::Title;
use matrix::Matrix;
use scale::{Extent, Scale};
use wiber_api::view::NodeView;

use crate::{
    live::{Live, use_live},
    reactive::{derived, memo},
    ui::headline::{Clauses, Headline},
};

/// The data of the clock figure, which shows the offsets of all clocks on one scale.
#[derive(Clone, Debug, PartialEq)]
pub struct ClockFigureData {
    pub clocks: Clocks,
    pub scale: Scale,
    /// The left and right end of the range where the majority of clocks agree, in percent of the scale. `None` if the
    /// range extends beyond the scale, because the band would then shade the whole figure.
    pub band: Option<(f64, f64)>,
    /// The SVG path and the caption of the step line. The line shows, for each offset, how many clock intervals contain
    /// that offset.
    pub line: Option<(String, String)>,
}

impl ClockFigureData {
    /// Computes the figure for `nodes`. Keeps the scale of the previous figure, `before`, if it still fits.
    pub fn from_nodes(nodes: &[NodeView], before: Option<&Self>) -> Self {
        let clocks = Clocks::from_nodes(nodes);
        let scale = Scale::fitting_extents(&extents(&clocks), before.map(|before| before.scale));
        Self {
            band: clocks
                .agreement
                .filter(|range| scale.can_show(range.from_ms) && scale.can_show(range.to_ms))
                .map(|range| (scale.x(range.from_ms), scale.x(range.to_ms))),
            line: figure::step_line(&clocks, scale),
            clocks,
            scale,
        }
    }
}

/// Signals with the values that the Time page computes from all nodes together. Each value is computed once per
/// repaint.
#[derive(Clone, Copy)]
pub struct TimeFacts {
    pub picture: Memo<ClockFigureData>,
    headline: Memo<Headline>,
    /// Names of the nodes that accept clock faults.
    pub allowing: Memo<Vec<String>>,
}

impl TimeFacts {
    fn from_live(live: Live) -> Self {
        let picture = Memo::new(move |before: Option<&ClockFigureData>| {
            ClockFigureData::from_nodes(&live.nodes(), before)
        });
        Self {
            picture,
            headline: memo(move || {
                picture.with(|picture| headline::headline(&live.nodes(), &picture.clocks))
            }),
            allowing: memo(move || {
                let nodes = live.nodes();
                let allowing = nodes.iter().filter(|node| faults::accepts_clock_faults(node));
                allowing.map(|node| node.id.clone()).collect()
            }),
        }
    }
}

/// Returns the offset interval of each measured clock. The scale is chosen from these intervals.
fn extents(clocks: &Clocks) -> Vec<Extent> {
    clocks
        .clocks
        .iter()
        .filter_map(|clock| {
            Some(Extent {
                reach_ms: clock.estimate?.max_abs_ms(),
                agrees: clock.agreement == Agreement::Agrees,
            })
        })
        .collect()
}

#[component]
pub fn TimePage() -> impl IntoView {
    let live = use_live();
    let facts = TimeFacts::from_live(live);
    let headline = facts.headline;
    let explanation = memo(move || headline.with(|headline| headline.explanation.clone()));
    let spoken = memo(move || headline.with(Headline::plain_text));
    view! {
        <Title text=crate::ui::title_text(move || format!("{} · Wiber", spoken.get())) />
        <div class="lede time-lede">
            <h1>
                <Clauses headline />
            </h1>
            <p class="actions" class:absent=derived(move || facts.allowing.with(Vec::is_empty))>
                <a class="btn" href="#false-clock">
                    "Inject a clock fault"
                </a>
            </p>
            <p class="gloss">{explanation}</p>
            <p class="vh" role="status">
                {spoken}
            </p>
        </div>
        <div class="two">
            <ClockFigure facts />
            <Matrix facts />
        </div>
        <div class="two">
            <BoundCheckFigure />
            <ClockFaults facts />
        </div>
        <EachClock facts />
    }
    .into_any()
}
