//! Shows a lesson step by step. Each step has one sentence, the nodes' logs with the client's messages, and the answers
//! that the client received.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use wiber_api::recording::{Caption, Lesson};

use super::tape::OpenRecording;
use crate::{
    cluster::{facts::ClusterSignals, overview::TheLog},
    markup::{Markup, markup},
    player::{
        deck::{Deck, step_words},
        engine::Player,
    },
    reactive::memo,
    recordings::source::Source,
    timeline,
    ui::{
        controls::text,
        parts::{block, link, section},
    },
};

/// While a lesson plays, each step is shown for this long, plus `MS_PER_LETTER` for each letter of its sentence.
const STEP_MS: usize = 2_500;
const MS_PER_LETTER: usize = 45;

pub(super) fn lesson_view(tape: OpenRecording, lesson: Lesson) -> AnyView {
    let query = use_query_map();
    let title = tape.title();
    let lede = lede(&title, &lesson);
    let captions = StoredValue::new(lesson.captions);
    let reading_ms = memo(move || {
        let captions = captions.read_value();
        captions
            .iter()
            .map(|caption| STEP_MS + MS_PER_LETTER * caption.sentence.len())
            .collect()
    });
    let player = Player::of_steps(reading_ms, memo(move || tape.source.href()), tape.replace_query);
    let caption = memo(move || captions.read_value()[player.current()].clone());
    tape.show(caption.read().frame);
    Effect::new(move |_| {
        let frame = caption.get().frame;
        // Seek to the lesson's frame only if no tab is selected. Once the user selects a tab, that tab controls the
        // position. This effect can still run once after the switch, and must not seek then.
        if query.read_untracked().get_str("view").is_none() {
            tape.show(frame);
        }
    });
    tape.provide(Some(caption));
    let is_last = move || player.current() + 1 == player.count();
    let words = memo(move || {
        let (class, verdict) = match (is_last(), caption.read().harm) {
            (_, true) => ("alarm", "The harm: "),
            (true, false) if tape.is_intact() => ("committed", "No harm: "),
            _ => ("", ""),
        };
        markup!(r#"<h2><b class="{class}">{verdict}</b>{}</h2>"#, caption.read().sentence; class, verdict)
    });
    let client = vec![
        block("set", memo(move || client_answers(&caption.read()))),
        block(
            "lesson-next",
            memo(move || next_lesson_link(tape.source.next().filter(|_| is_last()))),
        ),
    ];
    let facts = ClusterSignals::from_live(tape.live);
    let stage = view! {
        <Title text=format!("Lesson: {title} · Wiber") />
        <div class="lesson-stage">
            <TheLog facts />
            {section("told", "What the client was told", ().into_any(), client)}
        </div>
    };
    let by_frames = memo(move || tape.frame_href("cluster", tape.frame.get()));
    let deck = Deck {
        label: "Simulation",
        way_out: "Things to try",
        more: vec![
            block("deck-event", memo(move || run_links(tape.source))),
            link("word", by_frames, memo(|| "Frame by frame".to_owned())),
        ],
        ..Deck::of_steps(player, text(String::new), Source::Nothing.href())
    };
    deck.above(vec![
        block("lesson-lede", memo(move || lede.clone())),
        step_words(words),
        stage.into_any(),
        timeline::recorded_timeline(true),
    ])
}

/// Returns the links to both runs of a lesson, if it has two.
fn run_links(open: Source) -> Markup {
    match open {
        Source::Intact(lesson) | Source::Broken(lesson) if lesson.has_broken_run => {
            let link = |source: Source, class: &str, label: &str| markup!(r#"<a class="{class}" href="{}" aria-current="{}">{label}</a>"#, source.href(), source == open; class, label);
            markup!(
                r#"<nav class="deck-tabs" aria-label="Runs">{}{}</nav>"#,
                link(Source::Intact(lesson), "kept", "Rule kept"),
                link(Source::Broken(lesson), "broken", "Rule broken")
            )
        }
        _ => Markup::default(),
    }
}

fn lede(title: &str, lesson: &Lesson) -> Markup {
    let run = match &lesson.broken {
        Some(instead) => markup!("<dt class=broken>Broken here</dt><dd>{}</dd>", instead),
        None => markup!("<dt class=kept>Kept here</dt><dd>The nodes run as Wiber ships them.</dd>"),
    };
    markup!("<h1>{title}</h1><dl><dt>The rule</dt><dd>{}</dd>{run}</dl>", lesson.rule; title, run)
}

fn client_answers(caption: &Caption) -> Markup {
    if caption.told.is_empty() {
        return markup!("<p>The client has asked nothing yet.</p>");
    }
    let items = caption.told.iter().map(|told| {
        let answer = match &told.answer {
            Some(answer) => markup!("<samp>{}</samp>", answer),
            None => markup!("<i>no answer yet</i>"),
        };
        if told.harmed {
            markup!("<li class=harmed><span>{}</span> {answer} <i class=broken>this answer is wrong</i></li>", told.request; answer)
        } else {
            markup!("<li><span>{}</span> {answer}</li>", told.request; answer)
        }
    });
    markup!("<ol>{}</ol>", items.collect::<Markup>())
}

fn next_lesson_link(source: Option<Source>) -> Markup {
    let Some(source) = source else {
        return Markup::default();
    };
    let label = match source {
        Source::Broken(_) => "Now break the rule",
        Source::Intact(_) => "Next lesson",
        _ => "Watch a real failover",
    };
    markup!("<a class=\"btn primary\" href=\"{}\">{label}</a>", source.href(); label)
}
