//! The page `/groups`: the groups and NATS consumers of all topics. Those with the worst problems come first.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{
    attention::describe_harms,
    bidi::isolate_bidi,
    role::UserRole,
    words::{count_with_noun, group_digits, group_name, per_second, percent_encode},
};
use wiber_protocol::{
    group_report::{GroupList, ListedGroup},
    jobs::QUEUE_GROUP,
};

use super::page::dismiss;
use crate::{
    markup::{Markup, markup},
    pages,
    reactive::memo,
    rest::{self, Refresh},
    role::has_role,
    ui::{
        controls::named_field,
        parts::{NONE, Operation, count_or_none, paragraph, parameter, span, stale_note, text_if},
        sheet::{Columns, Row, action, anchor, sheet},
    },
};

const COLUMNS: Columns = &[
    ("", "group"),
    ("", "topic"),
    ("alarm", "needs attention"),
    ("num", "waiting"),
    ("num", "running"),
    ("num", "retrying"),
    ("num", "dead"),
    ("num", "pace"),
    ("num", "workers"),
    ("acts", "actions"),
];

fn api_path(group: &ListedGroup) -> String {
    format!(
        "/api/groups/{}/{}",
        percent_encode(&group.summary.topic),
        percent_encode(&group.summary.group)
    )
}

fn row(group: &ListedGroup, may_operate: bool) -> Row {
    let (line, progress) = (&group.summary, group.summary.progress());
    let (counts, name) = (progress.counts, group_name(&line.topic, &line.group));
    let title = if line.group == QUEUE_GROUP {
        format!("queue {}", isolate_bidi(&line.topic))
    } else {
        line.group.clone()
    };
    let names = [
        markup!(
            "{}<em>{}{}</em>",
            anchor(&pages::group(&line.topic, &line.group), &title),
            text_if(line.paused, " paused"),
            text_if(
                progress.sleeping > 0,
                format!(" {} sleeping", group_digits(progress.sleeping))
            )
        ),
        anchor(&pages::topic(&line.topic), &line.topic),
        Markup::from_part(&describe_harms(&line.group, &progress)),
    ];
    let figures = [
        counts.waiting,
        counts.running,
        progress.awake().retrying,
        counts.dead,
    ]
    .map(count_or_none)
    .into_iter()
    .chain([
        if progress.done_per_s < 0.05 {
            NONE.to_owned()
        } else {
            per_second(progress.done_per_s)
        },
        line.members.map_or(NONE.to_owned(), group_digits),
    ]);
    let dismissal = (may_operate && line.is_in_trouble()).then(|| action("dismiss", &name));
    let cells = names
        .into_iter()
        .chain(figures.map(|text| Markup::from_part(&text)));
    (
        api_path(group),
        cells.chain([dismissal.unwrap_or_default()]).collect(),
    )
}

#[component]
pub fn GroupListPage() -> impl IntoView {
    let search = use_location().search;
    let filter = memo(move || parameter(&search.read(), "filter"));
    let list = rest::load::<GroupList>(Refresh::Seconds(2), move || {
        format!(
            "/api/overview/groups?filter={}",
            percent_encode(filter.read().trim())
        )
    });
    let text = move |read: fn(&GroupList) -> String| memo(move || list.read(read));
    let count = memo(move || {
        list.value.read().as_ref().map_or("Groups".to_owned(), |list| {
            count_with_noun(list.count, "group", "groups")
        })
    });
    let trouble = text(|list| {
        text_if(
            list.trouble_count > 0,
            format!(
                " · {} attention",
                count_with_noun(list.trouble_count, "needs", "need")
            ),
        )
    });
    let (may_operate, dismissing) = (has_role(UserRole::Operate), Operation::default());
    let rows =
        memo(move || list.read(|list| list.groups.iter().map(|group| row(group, may_operate)).collect()));
    let act = Callback::new(move |(_, path): (String, String)| {
        let of = list.read(|list| {
            Some(
                list.groups
                    .iter()
                    .find(|of| api_path(of) == path)?
                    .summary
                    .progress()
                    .into_owned(),
            )
        });
        if let Some(of) = of {
            dismissing.start(dismiss(path, [of.harms, of.dismissed].concat()));
        }
    });
    let nothing = text(|list| {
        if list.count == 0 {
            "No group yet. Try: wiber work mails -- cat"
        } else {
            "No group matches."
        }
        .to_owned()
    });
    let extent = text(|list| {
        text_if(
            list.matching > list.groups.len() as u64,
            format!(
                "{} of {}. Use the filter to find others.",
                list.groups.len(),
                group_digits(list.matching)
            ),
        )
    });
    let parts = vec![
        dismissing.note(),
        sheet(COLUMNS, rows, nothing, Some(act)),
        paragraph("small q", extent),
    ];
    view! {
        <Title text="Groups · Wiber" />
        <div class="lede">
            <h1>{span("", count)}{span("alarm", trouble)}</h1>
            <p class="gloss">"The workers of a group share the jobs of a topic. Queues and NATS consumers are groups, too."</p>
        </div>
        {stale_note(list.error, memo(move || list.value.read().is_some()))}
        <form class="sheet-form" role="search">{named_field(Some("filter"), "find", "a group or a topic", RwSignal::new(filter.get_untracked()))}</form>
        <div class="sheet-page">{parts}</div>
    }
}
