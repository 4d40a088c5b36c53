//! The page of one node: a verdict on its health, its latencies next to those of the other nodes, its log, its peers
//! and its terminal.

mod charts;
mod entries;
mod log;
mod peers;
mod verdict;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_params_map;
use wiber_api::{
    activity::ActivityReport,
    node_state::NodeState,
    view::NodeView,
    words::{NBSP, millis},
};

use self::charts::Measure;
use crate::{
    cluster::{controls::NodeControls, facts::ClusterSignals, icons::state_icon},
    live::{Live, use_live},
    markup::{Markup, markup_signal},
    reactive::{derived, each_name, memo},
    rest::{Loaded, Refresh, load},
    terminal::terminal_of,
    ui::{
        ErrorNote,
        glossary::{Word, explained},
        headline::Clauses,
        title_text,
    },
};

/// The signals that the parts of the page share.
#[derive(Clone, Copy)]
struct Page {
    live: Live,
    id: Memo<String>,
    node: Memo<NodeView>,
    facts: ClusterSignals,
    activity: Loaded<ActivityReport>,
}

#[component]
pub fn NodePage() -> impl IntoView {
    let (live, params) = (use_live(), use_params_map());
    let id = memo(move || params.read().get("id").unwrap_or_default());
    let page = Page {
        live,
        id,
        node: memo(move || live.node(&id.get())),
        facts: ClusterSignals::from_live(live),
        activity: load(Refresh::Seconds(2), || "/api/activity".to_owned()),
    };
    // A list with the node's name, or an empty list if the node does not exist. Views are keyed by the name in this
    // list, so they are rebuilt when the user switches to another node.
    let known = memo(move || {
        live.node_ids()
            .into_iter()
            .filter(|known| id.read() == *known)
            .collect::<Vec<_>>()
    });
    view! {
        <div class="node-page">{lede(page, known)} {each_name(known, move |id| details(page, id))}</div>
    }
    .into_any()
}

fn lede(page: Page, known: Memo<Vec<String>>) -> AnyView {
    let Page {
        live,
        id,
        node,
        facts,
        activity,
    } = page;
    let headline = memo(move || {
        verdict::headline(
            &id.get(),
            &live.nodes(),
            activity.value.read().as_ref(),
            &facts.outvoted.get(),
        )
    });
    let title = memo(move || format!("{} · Wiber", headline.read().plain_text()));
    let controls = move |id| view! { <NodeControls id=StoredValue::new(id) node facts /> }.into_any();
    view! {
        <Title text=title_text(move || title.get()) />
        <div class="lede">
            <h1><Clauses headline /></h1>
            <div class="actions">
                {each_name(known, controls)}
                <nav aria-label="Nodes">{each_name(memo(move || live.node_ids()), move |id| node_link(page, id))}</nav>
            </div>
            <p class="gloss">{memo(move || headline.read().explanation.clone())}</p>
        </div>
    }
    .into_any()
}

/// Renders a link to another node's page. The link keeps the selected log index, so that two logs are easy to compare.
fn node_link(page: Page, id: String) -> AnyView {
    let (name, index) = (StoredValue::new(id.clone()), log::use_index());
    let state = memo(move || NodeState::of(&page.live.node(&name.get_value())));
    let href = derived(move || log::address(&name.get_value(), index.get()));
    let current = derived(move || {
        if page.id.get() == name.get_value() {
            "page"
        } else {
            "false"
        }
    });
    view! {
        <a href=href aria-current=current class=derived(move || state.get().colour().class()) title=derived(move || state.get().label())>
            {move || state_icon(state.get())}
            {id}
        </a>
    }
    .into_any()
}

fn details(page: Page, id: String) -> AnyView {
    let rates = memo(move || {
        charts::rates(
            page.activity
                .value
                .read()
                .as_ref()
                .and_then(|report| report.node(&page.id.get())),
        )
    });
    let flush = (
        "Each dot is the mean ",
        explained(Word::Flush, "flush"),
        " of one second, in ms.",
    )
        .into_any();
    let publish = "From receiving a message to its OK, on the same scale.".into_any();
    view! {
        <ul class="node-rates small" inner_html=markup_signal(move || rates.get())></ul>
        <ErrorNote error=page.activity.error.into() />
        <div class="halves">
            {section("Whose disk is slow?", flush, comparison_charts(page, Measure::Flush))}
            {section("How long do publishers wait?", publish, comparison_charts(page, Measure::Publish))}
        </div>
        {log::log_beside(page, peers::peers(page), peers::membership(page))}
        {terminal_of(id)}
    }
    .into_any()
}

fn comparison_charts(page: Page, measure: Measure) -> AnyView {
    let panels = memo(move || {
        page.live
            .nodes()
            .iter()
            .map(|node| charts::Panel::from_node(node, &page.id.get()))
            .collect::<Vec<_>>()
    });
    let html =
        memo(move || charts::draw_node_panels(measure, &panels.get(), page.activity.value.read().as_ref()));
    view! { <div class="multiples" inner_html=markup_signal(move || html.get())></div> }.into_any()
}

fn section(title: &'static str, how: AnyView, content: AnyView) -> AnyView {
    view! {
        <section aria-label=title>
            <div class="title"><h2>{title}</h2><p>{how}</p></div>
            <div class="set">{content}</div>
        </section>
    }
    .into_any()
}

/// Renders a table from the markup of each row's cells. Unchanged rows keep their focus and selection.
fn table(class: &'static str, columns: &[(&'static str, Option<Word>)], rows: Memo<Vec<Markup>>) -> AnyView {
    let row = |cells: Markup| view! { <tr inner_html=markup_signal(move || cells.clone())></tr> };
    let heads = columns.iter().map(|&(text, word)| {
        view! { <th scope="col">{word.map_or_else(|| text.into_any(), |word| explained(word, text))}</th> }
    });
    let heads = heads.collect_view();
    view! {
        <table class=class hidden=memo(move || rows.read().is_empty())>
            <thead><tr>{heads}</tr></thead>
            <tbody><For each=move || rows.get() key=Markup::clone children=row /></tbody>
        </table>
    }
    .into_any()
}

fn remark(text: Memo<String>) -> AnyView {
    view! { <p class="remark small" hidden=memo(move || text.read().is_empty())>{text}</p> }.into_any()
}

fn format_us_as_ms(us: u32) -> String {
    format!("{}{NBSP}ms", millis(f64::from(us) / 1_000.0))
}
