//! The table of topics. Its margin shows the name of each family (the topics with a common prefix).

use leptos::prelude::*;
use wiber_api::words::{bytes, count_with_noun, group_digits};
use wiber_protocol::overview::{TopicFamily, TopicOrder, TopicRow};

use super::{List, href, texts};
use crate::{
    pages,
    reactive::{each_name, memo},
    ui::{
        glossary::{Word, explained},
        parts::{cell, count_or_none, drawing, link, link_rel, paragraph, span, text_if},
    },
};

/// The key of the section for topics with problems. It cannot collide with a family's prefix, because topic names have
/// no spaces.
const TROUBLED_SECTION_KEY: &str = "in trouble";

fn key_of(family: &TopicFamily) -> String {
    if family.is_troubled {
        TROUBLED_SECTION_KEY
    } else {
        &family.prefix
    }
    .to_owned()
}

pub(super) fn table(list: List) -> AnyView {
    let prefixes: Memo<Vec<String>> =
        memo(move || list.read(|overview| overview.families.iter().map(key_of).collect()));
    let is_plain = memo(move || prefixes.read().iter().all(String::is_empty));
    let lag = vec![
        explained(Word::Lag, "lag"),
        " of its ".into_any(),
        explained(Word::Group, "groups"),
        drawing("lag-axis", memo(texts::lag_axis)),
    ];
    let columns = vec![
        ("", "topic".into_any()),
        ("number", "messages/s".into_any()),
        ("number long", "messages".into_any()),
        ("number", "size".into_any()),
        ("number long", explained(Word::Offset, "newest offset")),
        ("lags", lag.into_any()),
        ("number", explained(Word::DeadLetter, "dead letters")),
        ("kept", "keeps".into_any()),
    ];
    let columns = columns
        .into_iter()
        .map(|(class, name)| view! { <th class=class>{name}</th> })
        .collect_view();
    view! {
        <table class="set" hidden=move || prefixes.read().is_empty()>
            <thead><tr><th class="family" hidden=is_plain>"family"</th>{columns}</tr></thead>
            {each_name(prefixes, move |prefix| family(list, prefix, is_plain))}
        </table>
    }
    .into_any()
}

fn family(list: List, prefix: String, is_plain: Memo<bool>) -> AnyView {
    let (title, all) = if prefix == TROUBLED_SECTION_KEY {
        (prefix.clone(), href("^", TopicOrder::default(), ""))
    } else if prefix.is_empty() {
        ("others".to_owned(), href("", TopicOrder::Name, ""))
    } else {
        (
            prefix.clone(),
            href(&format!("^{prefix}"), TopicOrder::default(), ""),
        )
    };
    let family = memo(move || {
        list.read(|overview| {
            overview
                .families
                .iter()
                .find(|family| key_of(family) == prefix)
                .cloned()
        })
        .unwrap_or_default()
    });
    let names = memo(move || {
        family
            .read()
            .rows
            .iter()
            .map(|row| row.details.topic.clone())
            .collect()
    });
    let rest = move || texts::unlisted_totals(&family.read());
    let has_rest = move || rest().topics > 0 && !is_plain.get();
    let figures = vec![
        cell(
            "num",
            "messages/s",
            memo(move || texts::rate(rest().records_per_s)),
        ),
        cell("num", "messages", memo(move || group_digits(rest().records))),
        cell("num", "size", memo(move || bytes(rest().bytes))),
    ];
    let more = view! {
        <tr class="rest" hidden=move || !has_rest()>
            <th scope="row"><a href=all>{memo(move || format!("{} more", group_digits(rest().topics)))}</a></th>
            {figures}
            <td colspan="4" data-none=""></td>
        </tr>
    }
    .into_any();
    let count = span(
        "small qq",
        memo(move || count_with_noun(family.read().totals.topics, "topic", "topics")),
    );
    view! {
        <tbody>
            <tr hidden=is_plain><th class="family" scope="rowgroup" rowspan="0">{title}" "{count}</th></tr>
            {each_name(names, move |name| row(family, name))}
            {more}
        </tbody>
    }
    .into_any()
}

fn row(family: Memo<TopicFamily>, name: String) -> AnyView {
    let href = pages::topic(&name);
    let rel = link_rel(&href);
    let (prefix, own) = name.split_at(family.read_untracked().prefix.len());
    let title =
        view! { <a href=href rel=rel><span class="qq">{prefix.to_owned()}</span>{own.to_owned()}</a> }
            .into_any();
    let row = memo(move || {
        family
            .read()
            .rows
            .iter()
            .find(|row| row.details.topic == name)
            .cloned()
            .unwrap_or_default()
    });
    let text = |read: fn(&TopicRow) -> String| memo(move || read(&row.read()));
    let worst = text(|row| {
        row.groups
            .first()
            .map_or_default(|group| pages::group(&group.topic, &group.group))
    });
    let lags = view! {
        <td class="lags" data-none=move || row.read().groups.is_empty()>
            <div data-label="lag of" class:alarm=move || texts::lags(&row.read())>
                {link("small", worst, text(texts::lag_label))}{drawing("lag-dots", memo(move || texts::lag_dots(&row.read())))}
            </div>
        </td>
    };
    let full = span("alarm", text(|row| text_if(row.is_full, "full: ")));
    let cells = vec![
        cell("num", "messages/s", text(|row| texts::rate(row.details.records_per_s))),
        cell("num", "messages", text(|row| group_digits(row.details.records))),
        cell("num", "size", text(|row| bytes(row.details.bytes))),
        cell("num", "newest offset", text(|row| count_or_none(row.details.high_watermark))),
        lags.into_any(),
        cell("num alarm", "dead letters", text(|row| count_or_none(row.dead_letters))),
        view! { <td class="kept small q" data-label="keeps">{full}{text(|row| texts::topic_retention_text(&row.details))}</td> }.into_any(),
    ];
    view! { <tr><th scope="row">{title}{paragraph("small qq", text(texts::note))}</th>{cells}</tr> }
        .into_any()
}
