//! Small views that several pages share. They update their texts in place, without recreating their elements.

use leptos::prelude::*;
use wiber_api::{
    bidi::isolate_bidi,
    words::{duration, group_digits},
};

use crate::{
    api::ApiError,
    live::{Connection, Live, use_live},
    markup::{Markup, markup_signal},
    reactive::memo,
};

pub(crate) fn span(class: &'static str, text: Memo<String>) -> AnyView {
    view! { <span class=class hidden=move || text.read().is_empty()>{text}</span> }.into_any()
}

pub(crate) fn paragraph(class: &'static str, text: Memo<String>) -> AnyView {
    view! { <p class=class hidden=move || text.read().is_empty()>{text}</p> }.into_any()
}

pub(crate) fn link(class: &'static str, href: Memo<String>, text: Memo<String>) -> AnyView {
    view! { <a class=class href=href rel=move || link_rel(&href.read()) hidden=move || text.read().is_empty()>{move || isolate_bidi(&text.read())}</a> }.into_any()
}

/// Returns the `rel` attribute for a link: `external` if the link has an encoded `%` or backslash, and `None`
/// otherwise. `external` bypasses the router, which would write a wrong URL into the history for these characters.
pub(crate) fn link_rel(href: &str) -> Option<&'static str> {
    (href.contains("%25") || href.contains("%5C")).then_some("external")
}

/// Returns a function that navigates to a URL built by the module `pages`, as a click on a link would.
pub(crate) fn link_navigator() -> impl Fn(&str) + Clone {
    let navigate = leptos_router::hooks::use_navigate();
    move |href| {
        if link_rel(href).is_none() || window().location().assign(href).is_err() {
            let options = leptos_router::NavigateOptions {
                resolve: false,
                ..Default::default()
            };
            navigate(href, options);
        }
    }
}

/// Renders `html`, and replaces the content only when `html` changes. This preserves the text selection and the focus
/// inside the block.
pub(crate) fn block(class: &'static str, html: Memo<Markup>) -> AnyView {
    view! { <div class=class inner_html=markup_signal(move || html.get())></div> }.into_any()
}

/// Returns the value of `name` in a URL's query, or an empty text.
pub(crate) fn parameter(query: &str, name: &str) -> String {
    let pairs: Vec<(String, String)> = serde_urlencoded::from_str(query).unwrap_or_default();
    pairs
        .into_iter()
        .find(|pair| pair.0 == name)
        .unwrap_or_default()
        .1
}

/// A table cell. Narrow screens show `label` beside the text.
pub(crate) fn cell(class: &'static str, label: &'static str, text: Memo<String>) -> AnyView {
    view! { <td class=class data-label=label data-none=move || text.get() == NONE>{text}</td> }.into_any()
}

/// Renders a drawing that is hidden from screen readers. The page must state the same facts as text.
pub(crate) fn drawing(class: &'static str, html: Memo<Markup>) -> AnyView {
    view! { <div class=class aria-hidden="true" inner_html=markup_signal(move || html.get())></div> }
        .into_any()
}

pub(crate) fn section(
    class: &'static str,
    title: &'static str,
    hint: AnyView,
    content: Vec<AnyView>,
) -> AnyView {
    view! {
        <section class=class aria-label=title>
            <div class="title"><h2>{title}</h2><p>{hint}</p></div>
            {content}
        </section>
    }
    .into_any()
}

/// The text of a cell without a value.
pub(crate) const NONE: &str = "–";

pub(crate) fn count_or_none(count: u64) -> String {
    if count == 0 {
        NONE.to_owned()
    } else {
        group_digits(count)
    }
}

pub(crate) fn text_if(condition: bool, text: impl Into<String>) -> String {
    if condition { text.into() } else { String::new() }
}

/// Formats a configured duration. A value below 10 s that is not a whole number of seconds is shown in milliseconds.
pub(crate) fn setting_ms(ms: u64) -> String {
    if ms < 10_000 && !ms.is_multiple_of(1_000) {
        format!("{}\u{a0}ms", group_digits(ms))
    } else {
        duration(ms)
    }
}

/// Formats `at_ms` as a time of day, like `11:58:12`. If it is a day or more before `now_ms`, returns its age instead,
/// like `3 d ago`.
pub(crate) fn time_or_age_text(live: Live, at_ms: i64, now_ms: i64) -> String {
    match (now_ms - at_ms) / 86_400_000 {
        ..1 => live.time_of_day(at_ms).chars().take(8).collect(),
        days => format!("{days} d ago"),
    }
}

/// The note for an answer that is marked as `stale`.
pub(crate) const UNCONFIRMED: &str = "This may be out of date: the node cannot reach a majority.";

/// Renders a notice that explains why the page's data is missing or outdated.
pub(crate) fn stale_note(error: RwSignal<Option<ApiError>>, has_value: Memo<bool>) -> AnyView {
    let live = use_live();
    let text = memo(move || {
        let reason = match error.get() {
            Some(error) => error.detail,
            None if live.connection() == Connection::Lost => "The gateway does not answer.".to_owned(),
            None if live.paused() => "The page is paused.".to_owned(),
            None => return String::new(),
        };
        text_if(has_value.get(), "These figures are not current. ") + &reason
    });
    view! { <div class="stale-figures" role="status">{paragraph("alarm", text)}</div> }.into_any()
}

/// A request that a button starts, and its result in words.
#[derive(Clone, Copy, Default)]
pub(crate) struct Operation {
    pub(crate) is_running: RwSignal<bool>,
    pub(crate) result: RwSignal<Option<Result<String, ApiError>>>,
}

impl Operation {
    /// Runs `request` and stores its result. Does nothing if an earlier request is still running.
    pub(crate) fn start(self, request: impl Future<Output = Result<String, ApiError>> + 'static) {
        if self.is_running.get_untracked() {
            return;
        }
        self.is_running.set(true);
        self.result.set(None);
        leptos::task::spawn_local(async move {
            // Use `try_set`, because the component may be gone when the request ends.
            self.result.try_set(Some(request.await));
            self.is_running.try_set(false);
        });
    }

    pub(crate) fn note(self) -> AnyView {
        let notes = vec![
            span(
                "q",
                memo(move || text_if(self.is_running.get(), "Waiting for the cluster…")),
            ),
            span(
                "committed",
                memo(move || self.result.get().and_then(Result::ok).unwrap_or_default()),
            ),
            span(
                "alarm",
                memo(move || {
                    self.result
                        .get()
                        .and_then(Result::err)
                        .map_or_default(|error| error.detail)
                }),
            ),
        ];
        view! { <span class="small" role="status">{notes}</span> }.into_any()
    }
}
