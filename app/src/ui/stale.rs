//! Marks every page as out of date while the gateway is unreachable or the page is paused. The mark appears in a band
//! below the header, in the window title, and as the attribute `data-stale` on `<main>` (see `stale.css`). The band
//! also reports a cluster outage.

use leptos::prelude::*;
use wiber_api::{attention::outage_reason, node_state::ClusterSummary, view::is_unstarted, words::duration};

use crate::{
    live::{Connection, Live, use_live},
    reactive::{derived, memo},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Lost,
    Paused,
}

impl Cause {
    /// Returns why the page is out of date, if it is.
    pub fn from_live(live: Live) -> Option<Self> {
        if live.connection() == Connection::Lost {
            Some(Self::Lost)
        } else {
            live.paused().then_some(Self::Paused)
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Paused => "paused",
        }
    }
}

/// Like [`memo`], but keeps its value while the page is paused.
pub fn pausable_memo<T>(live: Live, read: impl Fn() -> T + Send + Sync + 'static) -> Memo<T>
where
    T: Clone + PartialEq + Send + Sync + 'static,
{
    let read: Box<dyn Fn() -> T + Send + Sync> = Box::new(read);
    pausable_memo_boxed(live, read)
}

fn pausable_memo_boxed<T>(live: Live, read: Box<dyn Fn() -> T + Send + Sync>) -> Memo<T>
where
    T: Clone + PartialEq + Send + Sync + 'static,
{
    Memo::new(move |before: Option<&T>| match (live.paused(), before) {
        (true, Some(before)) => before.clone(),
        _ => read(),
    })
}

/// Formats a time of day without its milliseconds.
pub fn to_the_second(live: Live, at_ms: i64) -> String {
    live.time_of_day(at_ms).chars().take(8).collect()
}

/// Returns the window title for a page whose own title is `title`.
pub fn window_title(live: Live, title: String) -> String {
    // The server must not read signals here: see `title_text`.
    if cfg!(feature = "ssr") {
        return title;
    }
    match Cause::from_live(live) {
        Some(Cause::Lost) => "Gateway lost · Wiber".to_owned(),
        Some(Cause::Paused) => format!("Paused: {title}"),
        // Put the time of the last update into the title, because a hidden tab receives no updates but its title stays
        // visible.
        None if live.hidden() && live.connection() != Connection::Recorded => {
            format!("As of {}: {title}", to_the_second(live, live.last_frame_at_ms()))
        }
        None => title,
    }
}

/// The band that says how old the page is. It covers the page's top margin, so nothing moves when it appears.
#[component]
pub fn StaleBand() -> impl IntoView {
    let live = use_live();
    let since_ms = Memo::new(move |before: Option<&Option<i64>>| {
        Cause::from_live(live)?;
        let kept = before.copied().flatten().filter(|_| live.paused());
        Some(kept.unwrap_or_else(|| untrack(|| live.last_frame_at_ms())))
    });
    let outage = memo(move || {
        let nodes = live.nodes();
        outage_reason(&ClusterSummary::of_nodes(&nodes).verdict)
            .filter(|_| !is_unstarted(&nodes) && live.connection() != Connection::Recorded)
    });
    let cause = derived(move || {
        Cause::from_live(live)
            .map(Cause::name)
            .or(outage.get().map(|_| "outage"))
    });
    let words = memo(move || {
        if Cause::from_live(live).is_none() {
            return Some(format!("T{}.", &outage.get()?[1..]));
        }
        let as_of = to_the_second(live, since_ms.get()?);
        Some(match Cause::from_live(live)? {
            Cause::Lost => format!("Gateway lost, reconnecting. Shown as of {as_of}"),
            Cause::Paused => format!("Paused. Shown as of {as_of}; the cluster goes on."),
        })
    });
    let age = memo(move || {
        let since_ms = since_ms.get().filter(|_| !live.paused())?;
        let age_ms = u64::try_from(live.now_ms() - since_ms).unwrap_or(0);
        Some(format!(", {} ago.", duration(age_ms)))
    });
    // The age is outside the live region, because screen readers would announce it every second.
    view! {
        <p class="stale-band" data-cause=cause>
            <span role="status">{words}</span>
            <span class="stale-age">{age}</span>
        </p>
    }
    .into_any()
}
