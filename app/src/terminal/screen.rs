//! One terminal: its header and the element that holds its lines.

use leptos::prelude::*;
use wiber_api::{
    view::ProcessState,
    words::{count_with_noun, group_digits},
};

use super::{
    Settings,
    lines::{Counts, Lines},
    state::Screen,
};
use crate::{
    cluster::{badge::named_badge, facts::ClusterSignals},
    live::use_live,
    reactive::{derived, memo},
    reconnect::Link,
};

#[cfg(feature = "hydrate")]
use super::draw::{copy, on_scroll};

/// Without `facts`, the terminal has only its node's name and its lines.
pub(super) fn terminal(id: &str, settings: Settings, facts: Option<ClusterSignals>) -> AnyView {
    let screen = Screen {
        id: StoredValue::new(id.to_owned()),
        live: use_live(),
        settings,
        lines: RwSignal::default(),
        link: RwSignal::default(),
        notice: RwSignal::default(),
        paused: RwSignal::new(false),
        must_draw: StoredValue::new(false),
        copied: RwSignal::new(false),
        blocks: NodeRef::new(),
        view: NodeRef::new(),
        #[cfg(feature = "hydrate")]
        scroll_top: StoredValue::new(0),
    };
    #[cfg(feature = "hydrate")]
    {
        super::stream::keep_connected(screen);
        super::draw::keep_drawn(screen);
    }
    let counts = memo(move || screen.lines.with(Lines::counts));
    let notice = memo(
        move || match (screen.notice.get(), counts.get().kept, screen.link.get()) {
            (notice, ..) if !notice.is_empty() => notice,
            (_, 0, Link::Live) => "No new output.".to_owned(),
            (_, 0, Link::Lost { .. }) => "The gateway does not answer.".to_owned(),
            _ => String::new(),
        },
    );
    let newer = derived(move || match counts.get().waiting {
        waiting @ 1.. if !screen.is_following() => {
            format!(
                "{} below",
                count_with_noun(waiting as u64, "new line", "new lines")
            )
        }
        _ => String::new(),
    });
    let head = match facts {
        Some(facts) => vec![
            named_badge(id.to_owned(), facts, "Kill or restart"),
            header(screen, counts),
        ]
        .into_any(),
        None => view! { <b>{id.to_owned()}</b> }.into_any(),
    };
    view! {
        <article class="tty" class:enlarged=memo(move || screen.is_full()) data-node=id.to_owned() data-link=derived(move || screen.link.get().state())>
            {head}
            // Without `aria-live="off"`, a screen reader would announce every new line.
            <div class="screen" class:follows=memo(move || screen.is_following()) role="log" aria-live="off" aria-label=format!("Console of {id}") tabindex="0" node_ref=screen.view on:scroll=move |_| on_scroll(screen)>
                <div class="lines" node_ref=screen.blocks></div>
                <p class="nothing" hidden=memo(move || notice.read().is_empty())>{notice}</p>
            </div>
            {screen.button("newer", newer, Screen::toggle_pause)}
        </article>
    }
    .into_any()
}

fn header(screen: Screen, counts: Memo<Counts>) -> AnyView {
    let node = memo(move || screen.live.node(&screen.id.get_value()));
    let about = memo(move || {
        if screen.settings.search.read().is_empty() {
            return process_state_text(&node.read().process);
        }
        let Counts { kept, matching, .. } = counts.get();
        format!(
            "{} of {}",
            group_digits(matching as u64),
            group_digits(kept as u64)
        )
    });
    let either = |is: fn(Screen) -> bool, yes: &'static str, no: &'static str| {
        derived(move || if is(screen) { yes } else { no }.to_owned())
    };
    let buttons = vec![
        screen.button(
            "word follow",
            either(Screen::is_following, "following", "paused"),
            Screen::toggle_pause,
        ),
        screen.button(
            "word",
            either(|screen| screen.copied.get(), "copied", "copy"),
            copy,
        ),
        screen.button("word", "clear".to_owned().into(), |screen| {
            screen.edit(Lines::clear);
        }),
        screen.button(
            "word",
            either(Screen::is_full, "leave full screen", "full screen"),
            Screen::toggle_full,
        ),
    ];
    view! {
        <header>
            <span class="process">{about}</span>
            <span class="link" role="status">{memo(move || screen.link.get().label())}</span>
            <div class="end needs-wasm">{buttons}</div>
        </header>
    }
    .into_any()
}

fn process_state_text(process: &ProcessState) -> String {
    match process {
        ProcessState::Stopped => "not running".to_owned(),
        ProcessState::Starting { pid } => format!("pid {pid}, starting"),
        ProcessState::Running { pid, .. } => format!("pid {pid}"),
        ProcessState::Exited { how, .. } => how.clone(),
    }
}

#[cfg(not(feature = "hydrate"))]
fn on_scroll(_: Screen) {}

#[cfg(not(feature = "hydrate"))]
fn copy(_: Screen) {}

impl Screen {
    fn button(self, class: &'static str, text: Signal<String>, action: fn(Self)) -> AnyView {
        let is_hidden = memo(move || text.read().is_empty());
        view! { <button type="button" class=class hidden=is_hidden on:click=move |_| action(self)>{text}</button> }.into_any()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_described_by_its_pid_or_by_how_it_exited() {
        assert_eq!(
            process_state_text(&ProcessState::Running {
                pid: 41_207,
                by_gateway: true
            }),
            "pid 41207"
        );
        let exited = ProcessState::Exited {
            how: "killed (SIGKILL)".into(),
            at_ms: 0,
            expected: true,
        };
        assert_eq!(process_state_text(&exited), "killed (SIGKILL)");
    }
}
