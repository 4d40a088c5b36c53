//! Shows a lesson step by step. Each step has one sentence, the nodes' logs with the client's messages, and the answers
//! that the client received.

use std::time::Duration;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use wiber_api::recording::{Caption, Lesson};

use super::{
    super::source::Source,
    deck::{move_button, play_button},
    keys::{Move, with_keys},
    tape::OpenRecording,
};
use crate::{
    cluster::{facts::ClusterSignals, overview::TheLog},
    markup::{Markup, markup},
    reactive::{derived, memo},
    timeline,
    ui::{
        controls::text,
        parts::{block, section},
    },
};

/// While a lesson plays, each step is shown for this long, plus `MS_PER_LETTER` for each letter of its sentence.
const STEP_MS: u64 = 2_500;
const MS_PER_LETTER: u64 = 45;

pub(super) fn lesson_view(tape: OpenRecording, lesson: Lesson) -> AnyView {
    let (query, count) = (use_query_map(), lesson.captions.len());
    let title = tape.title();
    let (lede, captions) = (lede(&title, &lesson), StoredValue::new(lesson.captions));
    // Steps count from 1.
    let step = memo(move || {
        query
            .read()
            .get_str("step")
            .and_then(|step| step.parse().ok())
            .unwrap_or(1)
            .clamp(1, count)
    });
    let caption = memo(move || captions.read_value()[step.get() - 1].clone());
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
    let (is_playing, go) = stepper(tape, step, captions);
    let ending = derived(move || match (step.get() == count, caption.read().harm) {
        (_, true) => "harm",
        (true, false) if tape.is_intact() => "safe",
        _ => "open",
    });
    let place = text(move || {
        let verdict = match ending.get() {
            "harm" => ": the harm",
            "safe" => ": no harm",
            _ => "",
        };
        format!("Step {} of {count}{verdict}", step.get())
    });
    let client = vec![
        block("set", memo(move || client_answers(&caption.read()))),
        block(
            "lesson-next",
            memo(move || next_lesson_link(tape.source.next().filter(|_| step.get() == count))),
        ),
    ];
    let facts = ClusterSignals::from_live(tape.live);
    let page = view! {
        <Title text=format!("Lesson: {title} · Wiber") />
        {block("lesson-lede", memo(move || lede.clone()))}
        <div class="lesson-step" data-ending=ending aria-live="polite" aria-atomic="true">
            <b class="small">{place}</b>
            <p>{text(move || caption.read().sentence.clone())}</p>
        </div>
        <div class="lesson-stage">
            <TheLog facts />
            {section("told", "What the client was told", ().into_any(), client)}
        </div>
        {timeline::recorded_timeline(true)}
    };
    with_keys(
        tape,
        "past lesson",
        go,
        vec![
            lesson_controls(tape, step, count, is_playing, go),
            page.into_any(),
        ],
    )
}

/// Returns a signal that is true while the lesson plays, and a callback that moves between the lesson's steps.
fn stepper(
    tape: OpenRecording,
    step: Memo<usize>,
    captions: StoredValue<Vec<Caption>>,
) -> (RwSignal<bool>, Callback<Move>) {
    let (is_playing, count) = (RwSignal::new(false), captions.read_value().len());
    let show = move |step: usize| tape.replace_url(&format!("step={}", step.clamp(1, count)));
    Effect::new(move |_| {
        let step = step.get();
        if !is_playing.get() || tape.live.hidden() {
            return;
        }
        let letters = captions.read_value()[step - 1].sentence.len() as u64;
        let advance = move || {
            show(step + 1);
            is_playing.set(step + 1 < count);
        };
        if let Ok(timer) =
            set_timeout_with_handle(advance, Duration::from_millis(STEP_MS + letters * MS_PER_LETTER))
        {
            on_cleanup(move || timer.clear());
        }
    });
    let go = Callback::new(move |wanted| {
        let step = step.get_untracked();
        is_playing.update(|is| *is = wanted == Move::PlayOrPause && !*is);
        show(match wanted {
            Move::Previous => step - 1,
            Move::Next => step + 1,
            Move::PlayOrPause if step < count => step,
            Move::Start | Move::PreviousEvent | Move::PlayOrPause => 1,
            Move::End | Move::NextEvent => count,
        });
    });
    (is_playing, go)
}

fn lesson_controls(
    tape: OpenRecording,
    step: Memo<usize>,
    count: usize,
    is_playing: RwSignal<bool>,
    go: Callback<Move>,
) -> AnyView {
    let runs = match tape.source {
        Source::Intact(lesson) | Source::Broken(lesson) if lesson.has_broken_run => {
            let link = |source: Source, class: &'static str, label: &'static str| {
                view! { <a class=class href=source.href() aria-current=(source == tape.source).then_some("page")>{label}</a> }.into_any()
            };
            let links = vec![
                link(Source::Intact(lesson), "kept", "Rule kept"),
                link(Source::Broken(lesson), "broken", "Rule broken"),
            ];
            Some(view! { <nav class="deck-tabs" aria-label="Runs">{links}</nav> }.into_any())
        }
        _ => None,
    };
    let steps = (1..=count).map(|number| {
        let current = derived(move || (step.get() == number).then_some("step"));
        view! { <a href=tape.href(&format!("step={number}")) aria-current=current data-noscroll="">{number.to_string()}</a> }.into_any()
    });
    let buttons = vec![
        move_button(
            "Previous step",
            Move::Previous,
            derived(move || step.get() == 1),
            go,
        ),
        play_button(is_playing, go),
        move_button("Next step", Move::Next, derived(move || step.get() == count), go),
    ];
    let by_frames =
        derived(move || tape.href(&format!("view=cluster&at={}", tape.time_ms(tape.frame.get()))));
    view! {
        <section class="deck" aria-label="Player">
            <div class="deck-head">
                <p class="deck-label"><b>"Simulation"</b></p>
                {runs}
                <div class="deck-buttons">{buttons}</div>
                <nav class="deck-steps" aria-label="Steps">{steps.collect::<Vec<_>>()}</nav>
                <div class="deck-actions">
                    <a class="word" href=by_frames>"Frame by frame"</a>
                    <a class="btn" href=Source::Nothing.href()>{if tape.source == Source::File { "Close" } else { "All lessons" }}</a>
                </div>
            </div>
        </section>
    }
    .into_any()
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
