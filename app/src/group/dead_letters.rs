//! The parked keys and the dead letters of a group, and redriving or dropping them.

use std::collections::BTreeSet;

use leptos::prelude::*;
use serde::{Deserialize, Serialize};
use wiber_api::{
    role::UserRole,
    words::{counted, encoded, grouped},
};
use wiber_protocol::{
    group_report::{DeadLetter, GroupReport},
    line::RecordDetails,
};

use super::{Group, headline::messages};
use crate::{
    api::ApiError,
    live::use_live,
    markup::{Markup, markup, shown},
    pages,
    reactive::memo,
    rest::{self, Body},
    role::may,
    ui::{
        controls::{button, is_empty, text},
        parts::{Operation, link, section, text_if, when},
        sheet::{Columns, Row, action, anchor, sheet},
    },
};

const PARKED: Columns = &[
    ("m", "key"),
    ("", "parked by"),
    ("", "why"),
    ("", "behind it"),
    ("acts", "actions"),
];
const LETTERS: Columns = &[
    ("", "message"),
    ("m", "when"),
    ("m", "key"),
    ("m cut", "content"),
    ("acts", "actions"),
];
/// So many letters of each error are listed until the user asks for all.
const FIRST_LETTERS: usize = 5;

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Chosen {
    Offsets(Vec<u64>),
    All(bool),
    Offset(u64),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    redriven: u64,
    dropped: u64,
    outdated: u64,
    more: bool,
    offset: u64,
    duplicate: bool,
}

fn deliveries(count: u32) -> String {
    counted(count.into(), "delivery", "deliveries")
}

fn reason(letter: &DeadLetter) -> String {
    let reason = match letter.reason.as_str() {
        "ack_timeout" => "not acknowledged in time",
        "nack" => "returned by its member",
        "reject" => "rejected by its member",
        "member_left" => "its member left",
        _ => "not acknowledged",
    };
    format!("{reason}, after {}", deliveries(letter.deliveries))
}

fn cause(letter: &DeadLetter) -> String {
    if letter.error.is_empty() {
        reason(letter)
    } else {
        letter.error.clone()
    }
}

fn nothing(group: &GroupReport) -> String {
    match &group.dead {
        None => "The dead letters cannot be read now.".to_owned(),
        Some(_) if group.dead_topic.is_empty() => format!(
            "This consumer gave up on {}. To retry one, open it and publish it again, or move the consumer back.",
            messages(group.open_letters.unwrap_or(group.summary.dead_letters))
        ),
        Some(_) if group.open_letters > Some(0) => {
            "The open dead letters are too far back to list.".to_owned()
        }
        Some(_) => "The group’s dead letters were redriven, dropped or deleted.".to_owned(),
    }
}

/// `verb` is `redrive` or `drop`.
async fn settle(group_path: String, verb: &str, chosen: Chosen) -> Result<String, ApiError> {
    let answer: Answer =
        rest::send("POST", &format!("{group_path}/{verb}"), Some(Body::json(&chosen))).await?;
    let done = match (answer.redriven, answer.dropped) {
        (0, 0) => "Nothing changed: no such dead letter is open.".to_owned(),
        (0, count) => format!("Dropped {}.", messages(count)),
        (count, _) => format!("The group gets {} again.", messages(count)),
    };
    Ok([
        done,
        text_if(answer.more, " It takes no more at once: redrive the rest later."),
        text_if(
            answer.outdated > 0,
            " Some belong to a former topic of this name, and can only be dropped.",
        ),
    ]
    .concat())
}

async fn republish(dead_topic: String, offset: u64) -> Result<String, ApiError> {
    let path = format!("/api/topics/{}/republish", encoded(&dead_topic));
    let answer: Answer = rest::send("POST", &path, Some(Body::json(&Chosen::Offset(offset)))).await?;
    Ok(format!(
        "{} as offset {}, for every group.",
        if answer.duplicate {
            "Already published"
        } else {
            "Published"
        },
        grouped(answer.offset)
    ))
}

/// If `record` is a dead letter, returns the button that gives it to its group again.
pub fn redrive_button(record: &RecordDetails) -> Option<AnyView> {
    let (topic, group) = (
        record.headers.get("dead-topic")?,
        record.headers.get("dead-group")?,
    );
    // The offset means nothing to the group in a copy of its topic. A name that is too long has a hash after a `~`.
    let own = format!("dead.{topic}.{group}");
    if record.topic != own
        && record
            .topic
            .rsplit_once('~')
            .is_none_or(|(start, _)| !own.starts_with(start))
    {
        return None;
    }

    let (path, offset, settling) = (
        format!("/api/groups/{}/{}", encoded(topic), encoded(group)),
        record.offset,
        Operation::default(),
    );
    let redrive = button(
        "btn",
        text_if(may(UserRole::Operate), format!("Redrive to {group}")),
        move || settling.start(settle(path.clone(), "redrive", Chosen::Offsets(vec![offset]))),
    );
    let original = pages::record(topic, record.headers.get("dead-offset")?.parse().ok()?);
    Some(
        vec![
            redrive,
            link(
                "btn",
                memo(move || original.clone()),
                memo(|| "Open the original".to_owned()),
            ),
            settling.note(),
        ]
        .into_any(),
    )
}

fn redrive_one(group: Group, settling: Operation, dead_offset: u64) {
    let request = settle(group.api_path(), "redrive", Chosen::Offsets(vec![dead_offset]));
    settling.start(async move { request.await.inspect(|_| group.all.report.reload()) });
}

fn given_up(group: Group) -> AnyView {
    let links = group.drawn(|_, group| {
        group
            .given_up
            .iter()
            .map(|offset| markup!("{} ", original(group, *offset)))
            .collect()
    });
    view! { <p class="sheet-form" inner_html=shown(move || links.get())></p> }.into_any()
}

fn original(group: &GroupReport, offset: u64) -> Markup {
    anchor(
        &pages::record(&group.summary.topic, offset),
        &format!("offset {}", grouped(offset)),
    )
}

fn unless(is_hidden: Memo<bool>, content: AnyView) -> AnyView {
    view! { <div hidden=is_hidden>{content}</div> }.into_any()
}

pub(super) fn parked(group: Group, settling: Operation) -> AnyView {
    let may_operate = may(UserRole::Operate);
    let rows: Memo<Vec<Row>> = memo(move || {
        group.read(|_, group| {
            let rows = group.parked.iter().map(|parked| {
                let letter = group
                    .dead
                    .iter()
                    .flatten()
                    .find(|letter| letter.dead_offset == parked.dead_offset);
                let why = letter.map_or_else(
                    || {
                        anchor(
                            &pages::record(&group.dead_topic, parked.dead_offset),
                            "see its dead letter",
                        )
                    },
                    |letter| Markup::of(&cause(letter)),
                );
                let later = format!(
                    "{}?key={}&from={}",
                    pages::topic(&group.summary.topic),
                    encoded(&parked.key),
                    parked.offset
                );
                let cells = vec![
                    Markup::of(&parked.key),
                    original(group, parked.offset),
                    why,
                    anchor(&later, &messages(parked.waiting)),
                    if may_operate {
                        action("redrive", &parked.key)
                    } else {
                        Markup::default()
                    },
                ];
                (format!("{} {}", parked.dead_offset, parked.offset), cells)
            });
            rows.collect()
        })
    });
    let act = Callback::new(move |(_, key): (String, String)| {
        if let Some(offset) = key.split(' ').find_map(|offset| offset.parse().ok()) {
            redrive_one(group, settling, offset);
        }
    });
    let hint = "The later messages of these keys wait until the dead letter is redriven or dropped.";
    unless(
        memo(move || rows.read().is_empty()),
        section(
            "",
            "Parked keys",
            hint.into_any(),
            vec![sheet(PARKED, rows, memo(String::new), Some(act))],
        ),
    )
}

/// Returns the errors of the listed letters, the newest first.
fn causes(group: Group) -> Memo<Vec<String>> {
    memo(move || {
        group.read(|_, group| {
            let mut seen = BTreeSet::new();
            group
                .dead
                .iter()
                .flatten()
                .rev()
                .map(cause)
                .filter(|cause| seen.insert(cause.clone()))
                .collect()
        })
    })
}

/// The letters that the user has selected, by their offsets in the dead-letter topic.
type Selection = RwSignal<BTreeSet<u64>>;

fn selection_box(offset: u64, name: &str, is_selected: bool) -> Markup {
    markup!(
        r#"<input type="checkbox" class="needs-wasm" data-act="select" id="letter-{offset}" aria-label="select {name}" {}>"#,
        text_if(is_selected, "checked"); offset, name
    )
}

fn of_cause(group: Group, wanted: String, selection: Selection, settling: Operation) -> AnyView {
    let (live, title, shows_all) = (use_live(), wanted.clone(), RwSignal::new(false));
    let (may_operate, may_publish) = (may(UserRole::Operate), may(UserRole::Publish));
    let letters: Memo<Vec<DeadLetter>> = memo(move || {
        group.read(|_, group| {
            group
                .dead
                .iter()
                .flatten()
                .rev()
                .filter(|letter| cause(letter) == wanted)
                .cloned()
                .collect()
        })
    });
    let rows = memo(move || {
        group.read(|topic, group| {
            let row = |letter: &DeadLetter| {
                let (offset, name) = (letter.dead_offset, format!("offset {}", grouped(letter.offset)));
                let mark =
                    may_operate.then(|| selection_box(offset, &name, selection.read().contains(&offset)));
                let content = anchor(
                    &pages::record(&group.dead_topic, offset),
                    if letter.preview.trim().is_empty() {
                        "open the dead letter"
                    } else {
                        &letter.preview
                    },
                );
                // A copy would wait behind the parked key, and be done a second time after the redrive.
                let is_parked = group.parked.iter().any(|parked| parked.dead_offset == offset);
                let verbs = [
                    may_operate.then_some("redrive"),
                    (may_publish && !is_parked).then_some("publish again"),
                ];
                let cells = vec![
                    mark.into_iter().chain([original(group, letter.offset)]).collect(),
                    Markup::of(&when(live, letter.at_ms, topic.at_ms)),
                    Markup::of(&letter.key),
                    content,
                    verbs
                        .into_iter()
                        .flatten()
                        .map(|verb| action(verb, &name))
                        .collect(),
                ];
                (offset.to_string(), cells)
            };
            letters
                .read()
                .iter()
                .take(if shows_all.get() {
                    usize::MAX
                } else {
                    FIRST_LETTERS
                })
                .map(row)
                .collect()
        })
    });
    let act = Callback::new(move |(verb, key): (String, String)| {
        let offset = key.parse().unwrap_or_default();
        if verb == "select" {
            selection.update(|all| {
                if !all.remove(&offset) {
                    all.insert(offset);
                }
            });
            // The box is drawn anew.
            request_animation_frame(move || crate::ui::controls::focus(&format!("#letter-{key}")));
        } else if verb == "redrive" {
            redrive_one(group, settling, offset);
        } else {
            settling.start(republish(group.read(|_, group| group.dead_topic.clone()), offset));
        }
    });
    let controls = vec![
        button("word", text_if(may_operate, "select these"), move || {
            selection
                .write()
                .extend(letters.read().iter().map(|letter| letter.dead_offset));
        }),
        button(
            "word",
            text(move || {
                text_if(
                    letters.read().len() > FIRST_LETTERS,
                    if shows_all.get() { "list fewer" } else { "list all" },
                )
            }),
            move || shows_all.set(!shows_all.get()),
        ),
    ];
    view! {
        <div class="dead-cause">
            <div class="sheet-form"><h3><b>{text(move || format!("{} × ", letters.read().len()))}</b><bdi>{title}</bdi></h3>{controls}</div>
            {sheet(LETTERS, rows, memo(String::new), Some(act))}
        </div>
    }.into_any()
}

pub(super) fn dead_letters(group: Group, settling: Operation) -> AnyView {
    let (selection, may_operate, is_armed) =
        (Selection::default(), may(UserRole::Operate), RwSignal::new(false));

    let open = move || {
        group.read(|_, group| {
            group
                .open_letters
                .filter(|_| !group.dead_topic.is_empty())
                .unwrap_or(0)
        })
    };
    let label = move |verb: &str| {
        text_if(
            may_operate && open() > 0,
            match selection.read().len() {
                0 => format!("{verb} all {}", grouped(open())),
                count => format!("{verb} {count} selected"),
            },
        )
    };
    let run = move |verb| {
        let offsets = Vec::from_iter(selection.get());
        let request = settle(
            group.api_path(),
            verb,
            if offsets.is_empty() {
                Chosen::All(true)
            } else {
                Chosen::Offsets(offsets)
            },
        );
        // After a failure, the selection stays. Otherwise the same button would mean all letters.
        settling.start(async move {
            let done = request.await?;
            selection.try_set(BTreeSet::new());
            group.all.report.reload();
            Ok(done)
        });
    };
    Effect::new(move |_| {
        selection.track();
        is_armed.set(false);
    });
    let (title, pressed) = (
        text(move || label("Redrive")),
        move |event: leptos::ev::MouseEvent| {
            // The first click of a double click may have used up the selection.
            if event.detail() < 2 {
                run("redrive");
            }
        },
    );
    let redrive =
        view! { <button class="btn needs-wasm" hidden=is_empty(title) on:click=pressed>{title}</button> };
    let controls = vec![
        redrive.into_any(),
        button("btn", text(move || label("Drop")), move || {
            is_armed.set(!is_armed.get());
        }),
        button(
            "btn alarm",
            text(move || text_if(is_armed.get(), "Yes, never deliver them")),
            move || run("drop"),
        ),
        button(
            "word",
            text(move || text_if(!selection.read().is_empty(), "select none")),
            move || selection.write().clear(),
        ),
        link(
            "word",
            group.text(|_, group| pages::topic(&group.dead_topic)),
            group.text(|_, group| {
                text_if(
                    !group.dead_topic.is_empty(),
                    format!("read all in {}", group.dead_topic),
                )
            }),
        ),
        settling.note(),
    ];
    let note = group.text(|_, group| match group.dead.as_ref().map_or(0, Vec::len) {
        0 => nothing(group),
        listed => text_if(
            group.open_letters > Some(listed as u64),
            format!("Only the newest {listed} are listed and counted below."),
        ),
    });
    let content = vec![
        view! { <div class="sheet-form">{controls}</div> }.into_any(),
        crate::ui::parts::paragraph("no-rows", note),
        given_up(group),
        crate::reactive::each_name(causes(group), move |cause| {
            of_cause(group, cause, selection, settling)
        }),
    ];
    let hint = "By error. Redriven, they reach only this group. Published again, they reach every group.";
    unless(
        memo(move || group.read(|_, group| group.summary.dead_letters == 0)),
        section("group-dead", "Dead letters", hint.into_any(), content),
    )
}
