//! The headline of the list of topics: totals, the worst trouble, and the cluster's limit.

use leptos::prelude::*;
use wiber_api::words::{count_with_noun, group_digits, group_name};

use super::{List, texts};
use crate::{
    pages,
    reactive::{each_name, memo},
    ui::{
        headline::separator,
        parts::{link, span, text_if},
    },
};

pub(super) fn lede(list: List) -> AnyView {
    let count = move || list.read(|overview| Some(overview.all.topics));
    let title = memo(move || match count() {
        None => "Topics".to_owned(),
        Some(0) => "No topics yet".to_owned(),
        Some(count) => {
            text_if(list.read(|overview| overview.is_partial), "At least ")
                + &count_with_noun(count, "topic", "topics")
        }
    });
    let rate = memo(move || {
        list.read(|overview| {
            text_if(
                overview.all.topics > 0,
                texts::rate(overview.all.records_per_s) + " messages/s",
            )
        })
    });
    let trouble = memo(move || {
        let count = list.read(|overview| overview.trouble_count);
        text_if(
            count > 0,
            count_with_noun(count, "needs attention", "need attention"),
        )
    });
    let clause = |class, text: Memo<String>| {
        view! { <span hidden=move || text.read().is_empty()>{separator()}{span(class, text)}</span> }
            .into_any()
    };
    view! {
        <div class="lede">
            <h1>{title}{clause("alarm nw", trouble)}{clause("nw", rate)}</h1>
            <p class="gloss">{headline_explanation(list)}</p>
        </div>
    }
    .into_any()
}

fn headline_explanation(list: List) -> Vec<AnyView> {
    let limit = memo(move || list.read(|overview| Some((overview.all.topics, overview.max_topics?))));
    let is_near_limit = move || limit.get().is_some_and(|(count, max)| count >= max - max / 5);
    let names = memo(move || {
        list.read(|overview| {
            overview
                .trouble
                .iter()
                .map(|row| row.details.topic.clone())
                .collect()
        })
    });
    let advice = " At the limit, no topic can be created. Delete topics, or raise limits.max_topics.";
    let general = memo(move || {
        let is_loading = !list.read(|_| true) && list.overview.error.read().is_none();
        let limit = limit
            .get()
            .map(|(_, max)| format!("The cluster allows {} topics.", group_digits(max)));
        text_if(is_loading, "Loading the list. ") + &list.read(texts::remarks) + &limit.unwrap_or_default()
    });
    vec![
        each_name(names, move |name| trouble(list, name)),
        span("", general),
        span("alarm", memo(move || text_if(is_near_limit(), advice))),
    ]
}

fn trouble(list: List, name: String) -> AnyView {
    let name = memo(move || name.clone());
    let told = move || {
        list.read(|overview| {
            overview
                .trouble
                .iter()
                .find(|row| row.details.topic == name.get())
                .map(texts::trouble)
        })
        .unwrap_or_default()
    };
    let group = memo(move || told().0);
    let href = memo(move || match group.get().as_str() {
        "" => pages::topic(&name.get()),
        group => pages::group(&name.get(), group),
    });
    let title = memo(move || match group.get().as_str() {
        "" => name.get(),
        group => group_name(&name.get(), group),
    });
    let parts = vec![link("", href, title), span("", memo(move || told().1))];
    view! { <span>{parts}</span> }.into_any()
}
