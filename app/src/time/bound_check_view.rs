//! The section *Are the error bounds correct?*. It shows a strip for each pair of nodes whose actual clock offset is
//! known. Each dot on the strip is an estimate of the offset. The middle of the strip is the actual offset, and the
//! shaded part is the error bound.

use leptos::prelude::*;
use wiber_api::words::group_digits;

use super::bound_check::{BoundChecks, MAX_DRAWN_ERROR, Pair, dots, strip_x};
use crate::{
    live::use_live,
    reactive::{derived, each_name, memo},
    ui::percent,
};

#[component]
pub fn BoundCheckFigure() -> impl IntoView {
    let live = use_live();
    let checks =
        Memo::new(move |before: Option<&BoundChecks>| BoundChecks::from_nodes(&live.nodes(), before));
    let names = memo(move || checks.with(|checks| checks.pairs.iter().map(Pair::name).collect::<Vec<_>>()));
    let unknown = derived(move || names.with(Vec::is_empty));
    view! {
        <section class="honest-section" aria-labelledby="honest">
            <div class="title">
                <h2 id="honest">"Are the error bounds correct?"</h2>
                <p hidden=unknown>"Error of each estimate. The shaded part is the bound."</p>
            </div>
            <div class="set honest">
                <p class="verdict">{derived(move || checks.with(BoundChecks::summary))}</p>
                {each_name(names, move |name| view! { <Strip name checks /> }.into_any())}
                <div class="strip-row strip-axis" aria-hidden="true" hidden=unknown>
                    <div></div>
                    <div class="strip-box">
                        {[(-1.0, "−bound"), (0.0, "actual"), (1.0, "+bound")]
                            .map(|(error, text)| {
                                view! {
                                    <span class="axis-tick" style:--x=percent(strip_x(error))>
                                        {text}
                                    </span>
                                }
                            })}
                    </div>
                </div>
            </div>
            <p class="read" hidden=unknown>
                "Each error is divided by the bound of its estimate, so that all estimates share one scale. The dots are the newest estimates since this page was opened, at most 60 for each pair; the counts come from the nodes and cover all estimates."
            </p>
        </section>
    }
    .into_any()
}

/// Returns a text such as `12 of 13 inside`, which means that 12 of the pair's 13 checked estimates were within their
/// error bound.
fn count(pair: &Pair) -> String {
    format!(
        "{} of {} inside",
        group_digits(pair.inside),
        group_digits(pair.checked)
    )
}

#[component]
fn Strip(name: String, checks: Memo<BoundChecks>) -> impl IntoView {
    let label = name.clone();
    let part = move |read: fn(&Pair) -> String| {
        let name = name.clone();
        derived(move || {
            checks.with(|checks| {
                let mut pairs = checks.pairs.iter();
                pairs.find(|pair| pair.name() == name).map_or_default(read)
            })
        })
    };
    view! {
        <div class="strip-row" data-pair=label.clone()>
            <span class="strip-name">{label.clone()}</span>
            <div class="strip-box" aria-hidden="true">
                <i class="strip-bound" style:left=percent(strip_x(-1.0)) style:width=percent(100.0 / MAX_DRAWN_ERROR)></i>
                <i class="claim-zero"></i>
                <svg viewBox="0 0 100 100" preserveAspectRatio="none">
                    <path class="dots" d=part(|pair| dots(&pair.samples, true)) />
                    <path class="dots outside" d=part(|pair| dots(&pair.samples, false)) />
                </svg>
            </div>
            <span class=part(|pair| {
                if pair.inside < pair.checked { "num alarm" } else { "num" }.to_owned()
            })>{part(count)}</span>
        </div>
    }
    .into_any()
}
