//! "Things to try": the one list of the goals, the lessons and the built-in fault scenarios.

use super::source::{LESSONS, Source};
use crate::{
    catalog::{GOALS, GoalLocation, NO_MAJORITY},
    faults::BUILT_IN_SCENARIOS,
    markup::{Markup, markup},
    prefix::prefixed,
};

/// What serves the page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Host {
    Gateway,
    /// A plain file server, which has only the lessons.
    Files,
}

impl Host {
    pub(crate) fn introduction(self) -> &'static str {
        match self {
            Self::Gateway => {
                "Each takes about a minute. The lessons are recordings, and everything else happens on this cluster’s real nodes."
            }
            Self::Files => "Each takes about a minute, and plays in your browser.",
        }
    }
}

pub(crate) fn sections(host: Host) -> Markup {
    let lessons = section(
        "See why each rule is there",
        "Wiber’s own nodes in its simulator: first with the rule kept, then with the rule broken.",
        &lessons(host),
    );
    if host == Host::Files {
        return lessons;
    }
    let goals = |is_here: fn(GoalLocation) -> bool| -> Markup {
        let here = GOALS
            .iter()
            .chain([&NO_MAJORITY])
            .filter(|goal| is_here(goal.place));
        here.map(|goal| row(&goal.href(), goal.name, goal.how, &Markup::default()))
            .collect()
    };
    let scenarios = BUILT_IN_SCENARIOS.iter().map(|scenario| {
        let href = prefixed(&format!("/faults?scenario={}", scenario.name));
        row(&href, scenario.title, scenario.question, &Markup::default())
    });
    let sections = [
        section(
            "Start here",
            "You do these on the Cluster page.",
            &goals(|place| matches!(place, GoalLocation::Hint(_))),
        ),
        section(
            "Play a scene",
            "The gateway acts, and measures the result.",
            &goals(|place| matches!(place, GoalLocation::Scene(_))),
        ),
        section(
            "Look inside",
            "What the nodes say to each other.",
            &goals(|place| matches!(place, GoalLocation::Page(_))),
        ),
        lessons,
        section(
            "Break something",
            "A fault starts when you press Run, and heals itself after twelve seconds.",
            &scenarios.collect(),
        ),
    ];
    sections.into_iter().collect()
}

fn lessons(host: Host) -> Markup {
    let href = |source: Source| match host {
        Host::Gateway => prefixed("/lessons") + &source.href(),
        Host::Files => source.href(),
    };
    let lessons = LESSONS.iter().map(|lesson| {
        let broken = lesson.has_broken_run.then(|| {
            markup!(
                r#"<a class="word" href="{}" aria-label="Rule broken: {}">Rule broken</a>"#,
                href(Source::Broken(lesson)),
                lesson.title
            )
        });
        row(
            &href(Source::Intact(lesson)),
            lesson.title,
            lesson.question,
            &broken.unwrap_or_default(),
        )
    });
    let failover = row(
        &href(Source::Failover),
        "A real failover",
        "Three processes on one machine, and the leader is killed. Who takes over, and how fast?",
        &Markup::default(),
    );
    lessons.chain([failover]).collect()
}

fn section(title: &str, hint: &str, rows: &Markup) -> Markup {
    markup!("<section><header><h2>{title}</h2><p>{hint}</p></header><ul>{rows}</ul></section>"; title, hint, rows)
}

fn row(href: &str, name: &str, text: &str, end: &Markup) -> Markup {
    markup!(r#"<li><a href="{href}">{name}</a><p>{text}</p>{end}</li>"#; href, name, text, end)
}
