//! The headline and the figure of all logs, which the Cluster page and the player show.

use leptos::prelude::*;
use wiber_api::{bidi::isolate_bidi, stage::Picture, view::NodeView};

use super::{
    contents::with_contents,
    controls::ClusterControls,
    facts::ClusterSignals,
    row::row_parts,
    stage::{Picked, arrivals, stage},
};
use crate::{
    conversation::OpenConversation,
    live::{Live, use_live},
    markup::{Markup, markup},
    pages,
    past::{election_link, href_unless_recording, is_in_recording, unless_in_recording, use_recording},
    prefix::prefixed,
    reactive::{each_name, memo},
    ui::{
        glossary::{Word, explained_text},
        headline::{Clauses, Headline, separator},
        parts::{block, drawing, link, text_if},
        stale::pausable_memo,
    },
};

/// The figure of the Cluster page, with the warnings below it.
#[component]
pub fn TheLog(facts: ClusterSignals) -> impl IntoView {
    view! {
        <section class="the-log" aria-labelledby="the-log">
            {titled_stage(facts, None, pages::node)}
            <Warnings facts />
        </section>
    }
    .into_any()
}

/// Returns the picture of the nodes' reports. While the cluster is busy, the cells of a live picture change once a second,
/// so that they can be read.
fn reported_picture(live: Live, is_busy: Memo<bool>) -> Memo<Picture> {
    let is_live = !is_in_recording();
    let timed = Memo::new(move |before: Option<&(Picture, Option<u32>)>| {
        let mut picture = Picture::of_nodes(&live.nodes(), None);
        picture.hops.retain(|hop| hop.is_ballot || !is_busy.get());
        let second = (is_live && is_busy.get()).then(|| live.seconds_shown());
        if let Some((shown, _)) = before.filter(|(_, shown_in)| second.is_some() && *shown_in == second) {
            let has_same_roles =
                (shown.rows.iter().map(|row| row.state)).eq(picture.rows.iter().map(|row| row.state));
            if has_same_roles {
                picture.rows.clone_from(&shown.rows);
            }
        }
        (picture, second)
    });
    memo(move || timed.read().0.clone())
}

/// Renders the figure of the nodes' reports under its title. With `picked`, each node's name links to `href`.
pub fn titled_stage(facts: ClusterSignals, picked: Option<Picked>, href: fn(&str) -> String) -> AnyView {
    let is_busy = facts.is_busy;
    let reported = reported_picture(use_live(), is_busy);
    let picture = with_contents(Some(memo(move || !is_busy.get())), reported);
    let travelled = Memo::new(move |before: Option<&(Picture, Markup)>| {
        let (now, before) = (reported.get(), before.cloned().unwrap_or_default());
        let hops = now.arrivals_since(&before.0);
        let tokens = if hops.is_empty() || is_busy.get() {
            before.1
        } else {
            arrivals(&now, &hops)
        };
        (now, tokens)
    });
    let overlay = drawing("", memo(move || travelled.read().1.clone()));
    let conversation = use_context::<OpenConversation>();
    view! {
        <div class="title">
            <h2 id="the-log">"The nodes and their logs"</h2>
            {conversation.map(|conversation| own_message(picture, conversation))}
            <p class="reading-help">{move || legend(is_busy.get())}</p>
            {again_links(facts, conversation)}
        </div>
        {stage(picture, picked, Some(overlay), move |id| row_parts(picked.map(|_| href(&id)), id, facts))}
    }
    .into_any()
}

fn legend(is_busy: bool) -> AnyView {
    let text = match (use_recording().is_some_and(|past| !past.is_intact), is_busy) {
        (true, _) => "Each cell is an entry. “[Committed]” is a node’s own claim, which may be false here.",
        (_, true) => "Each log’s newest entries, once a second. A green one is [committed].",
        (_, false) => {
            "Each cell is an entry. It is [committed], and so safe, once a majority has it on disk."
        }
    };
    explained_text(text, &[Word::Commit])
}

/// The links that replay this page's newest message and the newest election.
fn again_links(facts: ClusterSignals, conversation: Option<OpenConversation>) -> AnyView {
    let term = memo(move || facts.summary.read().term);
    let election = memo(move || election_link(term.get()).filter(|_| term.get() > 0));
    let message = memo(move || {
        Some(pages::message(
            &conversation?.topic()?,
            conversation?.newest_sent()?.offset?,
        ))
    });
    let button = |href: Memo<Option<String>>, name: &'static str| {
        let address = memo(move || href.get().unwrap_or_default() + "&play=1");
        link("btn", address, memo(move || text_if(href.read().is_some(), name)))
    };
    view! {
        <p class="end again" class:absent=move || election.read().is_none()>
            <i>"Again, slowly:"</i>{button(message, "my message")}{button(election, "this election")}
        </p>
    }
    .into_any()
}

/// Says where the newest message of this page is, and whether it is safe.
fn own_message(picture: Memo<Picture>, conversation: OpenConversation) -> AnyView {
    let sentence = pausable_memo(use_live(), move || {
        let (sent, picture) = (conversation.newest_sent()?, picture.read());
        // Of a doomed copy and a later one, the later one counts.
        let cell = picture
            .cells()
            .filter(|cell| cell.is_marked)
            .max_by_key(|cell| cell.term);
        let (is_safe, fate) = picture.whereabouts(cell, sent.offset.is_some());
        let class = if is_safe { "committed" } else { "follower" };
        Some(
            markup!(r#"<p class="{class}">Your message “{}” {fate}</p>"#, isolate_bidi(&sent.excerpt); class, fate),
        )
    });
    block("own-message", memo(move || sentence.get().unwrap_or_default()))
}

/// The headline, its explanation, and the buttons that start and stop the cluster.
#[component]
pub fn Lede(facts: ClusterSignals) -> impl IntoView {
    let headline = facts.headline;
    let commit_rate = memo(move || headline.with(|headline| headline.commit_rate.clone()));
    let past = use_recording();
    let explanation = memo(move || match (past, headline.read().explanation.clone()) {
        (Some(past), _) if !past.is_intact => {
            "These nodes break a rule, so Wiber’s guarantees do not hold.".to_owned()
        }
        (Some(_), _) if facts.summary.read().running.is_empty() => "No node ran at this moment.".to_owned(),
        // Nobody can follow advice about the past.
        (Some(_), explanation) if explanation.contains("regain a majority") => {
            "Without a majority, publishes were refused.".to_owned()
        }
        (_, explanation) => explanation,
    });
    let spoken = memo(move || headline.with(Headline::plain_text));
    view! {
        <div class="lede">
            <h1>
                <Clauses headline />
                <span class="pulse" class:absent=move || commit_rate.get().is_none()>
                    {separator()}
                    <span class="nw">{commit_rate}</span>
                    {unless_in_recording(&|| crate::ui::trend::spark(String::new()))}
                </span>
            </h1>
            {unless_in_recording(&|| view! { <ClusterControls facts /> }.into_any())}
            <p class="gloss">
                {each_name(facts.slow_disks, |id| alarm_link(pages::node(&id), format!("{id}’s disk is slow.")))}
                {each_name(facts.outvoted, |id| alarm_link(prefixed("/time"), format!("{id}’s clock is wrong.")))}
                {explanation}
            </p>
            <p class="vh" role="status">{spoken}</p>
        </div>
    }
    .into_any()
}

fn alarm_link(href: String, text: String) -> AnyView {
    view! { <a class="alarm" href=href_unless_recording(href)>{text}</a> }.into_any()
}

/// Lists the warnings. The first warnings explain why a running node is not taking part in the cluster. The rest come
/// from the live members: full disks, and differences between the configuration and the committed membership.
#[component]
fn Warnings(facts: ClusterSignals) -> impl IntoView {
    let live = use_live();
    let warnings = memo(move || {
        let nodes = live.nodes();
        let statuses = nodes.iter().filter_map(NodeView::live_status);
        let mut warnings: Vec<String> = facts.members.with(|members| {
            let no_part = statuses.filter_map(|status| members.why_no_part(status));
            no_part.collect()
        });
        // A deposed leader warns of a cluster that no longer exists.
        for node in nodes.iter().filter(|node| node.takes_part() && !node.deposed) {
            for warning in node.status.iter().flat_map(|status| &status.warnings) {
                // A gateway's report is in the list of what needs attention.
                if !warnings.contains(warning)
                    && wiber_protocol::gateway::UserOutage::from_warning(warning).is_none()
                {
                    warnings.push(warning.clone());
                }
            }
        }
        warnings
    });
    view! {
        <ul class="warnings small" hidden=move || warnings.with(Vec::is_empty)>
            {each_name(warnings, |warning| view! { <li><b class="alarm">"! "</b>{warning}</li> }.into_any())}
        </ul>
    }
    .into_any()
}
