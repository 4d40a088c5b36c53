//! The buttons that start and remove sample traffic: people who talk on the Cluster page, and jobs on Queues.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{attention::Attention, role::UserRole};

use crate::{
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        controls::{button, text},
        parts::{Operation, block, text_if},
        sheet::anchor,
    },
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Offer {
    pub can_start: bool,
    /// Whether the sample's topics exist.
    pub exists: bool,
}

/// Renders the buttons of the sample at `path`. `report` is loaded again after a change.
pub(crate) fn controls(path: &'static str, offer: Memo<Offer>, report: Loaded<Attention>) -> AnyView {
    let changing = Operation::default();
    let may_operate = has_role(UserRole::Operate);
    let control = move |method: &'static str, label: fn(Offer) -> String| {
        let label = text(move || text_if(may_operate, label(offer.get())));
        button("word", label, move || {
            changing.start(async move {
                rest::send::<IgnoredAny>(method, path, None).await?;
                report.reload();
                Ok(String::new())
            });
        })
    };
    let parts = vec![
        changing.note(),
        control("POST", |offer| match (offer.can_start, offer.exists) {
            (false, _) => String::new(),
            (true, false) => "Start sample traffic".to_owned(),
            (true, true) => "Start the sample again".to_owned(),
        }),
        control("DELETE", |offer| {
            text_if(offer.exists, "Remove the sample traffic")
        }),
    ];
    view! { <p class="sample">{parts}</p> }.into_any()
}

/// The sample with jobs, and its puzzle.
pub(crate) fn shop() -> AnyView {
    let report = rest::load::<Attention>(Refresh::Seconds(3), || "/api/attention".to_owned());
    let offer = memo(move || Offer {
        can_start: report.read(|known| known.can_start_sample),
        exists: report.read(|known| known.has_sample),
    });
    let parts = vec![
        block("riddle", memo(move || report.read(puzzle))),
        controls("/api/sample", offer, report),
    ];
    view! { <div class="to-do">{parts}</div> }.into_any()
}

fn puzzle(attention: &Attention) -> Markup {
    match attention.is_sample_solved {
        None => Markup::default(),
        Some(true) => markup!("<b>Solved: order 4711 is shipped.</b>"),
        Some(false) => {
            let mut items = attention.items.iter();
            let clue = items.find(|item| item.path.starts_with("/topics/sample.orders/"));
            markup!(
                "<b>The sample asks: why is order 4711 not shipped?</b> {}",
                clue.map_or_default(|item| anchor(&prefixed(&item.path), &item.text))
            )
        }
    }
}
