//! The open reports, each beside the messages around it, and with what an operator can do about it.

use leptos::prelude::*;
use leptos_meta::Title;
use wiber_api::{
    bidi::isolate_bidi,
    people::{OpenReport, OpenReports, ShownMessage},
    words::{count_with_noun, percent_encode},
};

use super::{Times, person_link, query_parameter, text_of};
use crate::{
    markup::{Markup, markup},
    moderation::{Action, moderated},
    pages,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    ui::{
        controls::{button, link, text},
        parts::{block, paragraph, stale_note, text_if},
        sheet::{anchor, bdi},
    },
};

#[component]
pub fn ReportsPage() -> impl IntoView {
    let reports = load(|| None);
    let is_later = query_parameter("next");
    let lede = memo(move || {
        let title = reports.read(|page| match page.reports.len() as u64 {
            _ if !is_later.read().is_empty() => None,
            0 if page.next.is_some() => None,
            count if page.next.is_some() => Some(format!(
                "At least {}",
                count_with_noun(count, "report waits", "reports wait")
            )),
            0 => Some("No report waits".to_owned()),
            count => Some(count_with_noun(count, "report waits", "reports wait")),
        });
        let gloss = reports.read(|page| {
            markup!(
                "Each is a job of the queue {}, and keeps a copy of its message. It stays here until you close it, or a worker \
                 ends it.",
                anchor(&pages::queue(&page.queue), &page.queue)
            )
        });
        markup!(r#"<h1>{}</h1><p class="gloss">{gloss}</p>"#, title.as_deref().unwrap_or("Open reports"); gloss)
    });
    let content = vec![
        block("lede", lede),
        list(
            reports,
            "What users report appears here, if their gateway runs with --app-reports.",
        ),
    ];
    view! {
        <Title text="Reports · Wiber" />
        {moderated("reports-page", content, move || reports.reload())}
    }
    .into_any()
}

/// Loads the page of reports that the URL's `queue` and `next` select. If `person` returns a name, only their reports.
pub(super) fn load(person: impl Fn() -> Option<String> + Send + Sync + 'static) -> Loaded<OpenReports> {
    let queue = query_parameter("queue");
    let next = query_parameter("next");
    // A new report would move another person's buttons under the pointer.
    rest::load(Refresh::Never, move || {
        let person = person();
        let has_no_name = person.as_deref() == Some("");
        let values = [
            ("queue", queue.get()),
            ("next", next.get()),
            ("person", person.unwrap_or_default()),
        ];
        let given = values.iter().filter(|(_, value)| !value.is_empty());
        let pairs: Vec<_> = given
            .map(|(name, value)| format!("{name}={}", percent_encode(value)))
            .collect();
        text_if(!has_no_name, format!("/api/reports?{}", pairs.join("&")))
    })
}

pub(super) fn list(reports: Loaded<OpenReports>, nothing: &'static str) -> AnyView {
    let times = Times::new();
    let key = |report: &OpenReport| format!("{:?} {}", report.serial, report.at_ms);
    let keys: Memo<Vec<String>> = memo(move || reports.read(|page| page.reports.iter().map(key).collect()));
    let items = each_name(keys, move |own| {
        let html = memo(move || {
            reports.read(|page| {
                let found = page.reports.iter().find(|report| key(report) == own);
                found.map_or_default(|report| report_markup(&page.queue, report, times))
            })
        });
        block("report", html)
    });
    let is_empty = move || reports.read(|page| page.reports.is_empty() && page.next.is_none());
    let search = leptos_router::hooks::use_location().search;
    let page_at = move |next: &str| {
        let search = search.get();
        let others = search
            .split('&')
            .filter(|pair| !pair.is_empty() && !pair.starts_with("next="));
        let next = format!("next={}", percent_encode(next));
        format!("?{}", others.chain([next.as_str()]).collect::<Vec<_>>().join("&"))
    };
    let current = query_parameter("next");
    let unreadable = memo(move || {
        let count = reports.read(|page| page.unreadable);
        let jobs = count_with_noun(count, "job", "jobs");
        text_if(
            count > 0,
            format!("The queue also has {jobs} with other data, which only its own page shows."),
        )
    });
    let paging = vec![
        button("word", "look for new reports", move || reports.reload()),
        link(
            "first reports",
            text(move || text_if(!current.read().is_empty(), page_at(""))),
        ),
        link(
            "more reports",
            text(move || reports.read(|page| page.next.as_deref().map_or_default(page_at))),
        ),
    ];
    view! {
        {stale_note(reports.error, memo(move || reports.value.read().is_some()))}
        <div class="set reports">{items}{paragraph("no-rows", memo(move || text_if(is_empty(), nothing)))}</div>
        {paragraph("small alarm", unreadable)}
        <p class="sheet-form">{paging}</p>
    }
    .into_any()
}

fn report_markup(queue: &str, report: &OpenReport, times: Times) -> Markup {
    let Some(sent) = report.versions.first() else {
        return Markup::default();
    };
    let sender = sent.user.as_deref();
    let chat = if report.is_room {
        report.title.as_ref().unwrap_or(&report.channel)
    } else {
        "their conversation"
    };
    let now = report
        .context
        .iter()
        .find(|message| message.offset == sent.offset);
    let delete = now.map_or_default(|now| {
        let text = now.text.as_deref().unwrap_or_default();
        Action::delete(&report.channel, sent.offset, sender, text).button("delete the message")
    });
    let job = pages::job(queue, "", report.serial);
    let room = report.is_room.then_some(&*report.channel);
    let reason = report
        .reason
        .as_deref()
        .map_or_default(|reason| markup!(r#"<p class="quoted">{}</p>"#, bdi(reason)));
    markup!(
        r#"<div><p class="complaint">{} reports {} in {} <a class="small qq" href="{}" title="Open the report’s job">{}</a></p>{reason}</div><ol class="context">{}</ol><div><p class="acts">{delete}{}</p><p class="acts">{}</p></div>"#,
        person_link(&report.reporter),
        sender.map_or_else(|| markup!("a message"), person_link),
        anchor(&pages::chat(&report.channel), chat),
        job,
        times.of(report.at_ms),
        context(report, now, &job, times),
        sender.map_or_default(|name| Action::buttons_for_sender(name, room)),
        Action::close_report(queue, report).button("close the report");
        reason, delete
    )
}

/// Lists the messages around the reported one. That one has the versions of the report, and what has become of it.
fn context(report: &OpenReport, now: Option<&ShownMessage>, job: &str, times: Times) -> Markup {
    let sent = &report.versions[0];
    let line = |class: &str, message: &ShownMessage, text: &Markup| {
        markup!(
            r#"<li class="{class}"><i>{}</i><span dir="auto">{text}</span><time>{}</time></li>"#,
            isolate_bidi(message.user.as_deref().unwrap_or_default()),
            times.of(message.at_ms);
            class, text
        )
    };
    let remark = |label: &str, text: &Markup| markup!(r#"<small>{label}</small> {text}"#; label, text);
    let mut reported = text_of(sent);
    if report.older_edits > 0 {
        let label = count_with_noun(report.older_edits, "older edit", "older edits");
        reported.push(&markup!("<br><small>{}</small>", anchor(job, &label)));
    }
    for edit in &report.versions[1..] {
        reported.push(&markup!("<br>{}", remark("edited to", &text_of(edit))));
    }
    let fate = match (now, report.is_stored) {
        (_, None) => Some(remark("Its chat cannot be read now.", &Markup::default())),
        (None, _) => Some(remark("Deleted since.", &Markup::default())),
        (Some(now), _) if now.text != report.versions.last().and_then(|last| last.text.clone()) => {
            Some(remark("it now reads", &text_of(now)))
        }
        _ => None,
    };
    reported.push(&fate.map_or_default(|fate| markup!("<br>{}", fate)));
    let plain = |message: &ShownMessage| line("", message, &text_of(message));
    let before = report
        .context
        .iter()
        .filter(|message| message.offset < sent.offset);
    let after = report
        .context
        .iter()
        .filter(|message| message.offset > sent.offset);
    let own = line("reported", sent, &reported);
    before.map(plain).chain([own]).chain(after.map(plain)).collect()
}
