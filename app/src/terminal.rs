//! The terminals: the live console output of every node, side by side.
//!
//! Each terminal has its own WebSocket, which streams the console log of its node. [`lines`] buffers the lines, and
//! [`sgr`] converts them to HTML. After a reconnect, the terminal reads the end of the log again and replaces all its
//! lines, so that no line is duplicated or missing.

pub mod lines;
pub mod sgr;

#[cfg(feature = "hydrate")]
mod stream;

use leptos::{html, prelude::*};
use leptos_meta::Title;
use lines::{Follow, Lines};

use crate::{
    live::use_live, reactive::each_name, reconnect::Link, ui::node_state::NodeState, view::ProcessState,
    words::counted,
};

/// The terminals on the Cluster page.
#[component]
pub fn DockedTerminals() -> impl IntoView {
    view! { <Terminals docked=true /> }
}

/// The page `/terminals`.
#[component]
pub fn TerminalsPage() -> impl IntoView {
    view! {
        <Title text="Terminals · Wiber" />
        <div class="lede">
            <h1>"Console output of the nodes"</h1>
            <p class="gloss">
                "The live output of each node. Scroll up to pause a terminal, and to its end to follow it again."
            </p>
        </div>
        {view! { <Terminals /> }.into_any()}
    }
}

#[component]
pub fn Terminals(
    /// True if the terminals are a panel of the Cluster page. False on the page `/terminals`.
    #[prop(optional)]
    docked: bool,
) -> impl IntoView {
    let live = use_live();
    let ids = Memo::new(move |_| live.node_ids());
    let wraps = RwSignal::new(true);
    view! {
        <section class="terminals" class:docked=docked aria-labelledby="terminals">
            <div class="title">
                <h2 id="terminals" class:vh=!docked>
                    "Terminals"
                </h2>
                {docked.then(|| view! { <p>"The console output of each node."</p> })}
                <div class="end needs-wasm">
                    <button
                        type="button"
                        class="word"
                        aria-pressed=move || wraps.get().to_string()
                        on:click=move |_| wraps.update(|wraps| *wraps = !*wraps)
                    >
                        "wrap"
                    </button>
                </div>
            </div>
            <div class="terms" class:wraps=move || wraps.get()>
                {each_name(ids, |id| view! { <Terminal id /> }.into_any())}
            </div>
            <noscript>
                <p class="nothing">
                    "The live console needs WebAssembly. Each node also writes its output to "
                    <code>"<data-root>/<id>/logs/console.log"</code> "."
                </p>
            </noscript>
        </section>
    }
}

/// The state that the components of one terminal share.
#[derive(Clone, Copy)]
struct Screen {
    lines: StoredValue<Lines>,
    link: RwSignal<Link>,
    follow: RwSignal<Follow>,
    /// The number of lines that have arrived since the terminal was paused.
    unread: RwSignal<usize>,
    /// Whether the terminal has shown any line since it was opened.
    has_lines: RwSignal<bool>,
    /// The element that contains the lines. Only `stream::draw` changes its content.
    blocks: NodeRef<html::Div>,
    /// The element that scrolls.
    view: NodeRef<html::Div>,
    /// Whether a redraw is scheduled for the next animation frame.
    #[cfg(feature = "hydrate")]
    is_redraw_scheduled: StoredValue<bool>,
    /// Whether the terminal shows only a notice from the gateway instead of the node's output.
    #[cfg(feature = "hydrate")]
    is_note: StoredValue<bool>,
    /// The last scroll position, in pixels. A smaller new position means that the user has scrolled back.
    #[cfg(feature = "hydrate")]
    last_scroll_top: StoredValue<i32>,
}

#[component]
fn Terminal(id: String) -> impl IntoView {
    let live = use_live();
    let screen = Screen {
        lines: StoredValue::new(Lines::default()),
        link: RwSignal::new(Link::default()),
        follow: RwSignal::new(Follow::default()),
        unread: RwSignal::new(0),
        has_lines: RwSignal::new(false),
        blocks: NodeRef::new(),
        view: NodeRef::new(),
        #[cfg(feature = "hydrate")]
        is_redraw_scheduled: StoredValue::new(false),
        #[cfg(feature = "hydrate")]
        is_note: StoredValue::new(false),
        #[cfg(feature = "hydrate")]
        last_scroll_top: StoredValue::new(0),
    };
    #[cfg(feature = "hydrate")]
    stream::follow(id.clone(), screen, live);
    let node = {
        let id = id.clone();
        Memo::new(move |_| live.node(&id))
    };
    let colour = Memo::new(move |_| node.with(|node| NodeState::of(node).colour().class()));
    let process = Memo::new(move |_| node.with(|node| process_words(&node.process)));
    let copied = RwSignal::new(false);
    let label = format!("Console of {id}");
    let element_id = format!("tty-{id}");
    view! {
        <article class="tty" data-node=id.clone() data-link=move || screen.link.get().state()>
            <header>
                <h3 class=move || colour.get() id=element_id.clone()>
                    {id.clone()}
                </h3>
                <span class="process">{move || process.get()}</span>
                <span class="link" role="status">
                    {move || screen.link.get().words()}
                </span>
                <div class="end needs-wasm">
                    <button
                        type="button"
                        class="word follow"
                        aria-pressed=move || (screen.follow.get() == Follow::Following).to_string()
                        aria-controls=format!("{element_id}-screen")
                        on:click=move |_| toggle(screen)
                    >
                        {move || match screen.follow.get() {
                            Follow::Following => "following",
                            Follow::Paused => "paused",
                        }}
                    </button>
                    <button type="button" class="word" on:click=move |_| copy(screen, copied)>
                        {move || if copied.get() { "copied" } else { "copy" }}
                    </button>
                    <button type="button" class="word" on:click=move |_| clear(screen)>
                        "clear"
                    </button>
                </div>
            </header>
            <div
                class="screen"
                id=format!("{element_id}-screen")
                role="log"
                // Without `aria-live="off"`, a screen reader would announce every new line.
                aria-live="off"
                aria-label=label
                tabindex="0"
                node_ref=screen.view
                on:scroll=move |_| scrolled(screen)
            >
                <p class="nothing" hidden=move || screen.has_lines.get()>
                    {move || waiting_words(screen.link.get())}
                </p>
                <div class="lines" node_ref=screen.blocks></div>
            </div>
            <button
                type="button"
                class="newer"
                hidden=move || screen.follow.get() == Follow::Following || screen.unread.get() == 0
                on:click=move |_| toggle(screen)
            >
                {move || format!("{} below", counted(screen.unread.get() as u64, "new line", "new lines"))}
            </button>
        </article>
    }
}

fn process_words(process: &ProcessState) -> String {
    match process {
        ProcessState::Stopped => "not running".to_owned(),
        ProcessState::Starting { pid } => format!("pid {pid}, starting"),
        ProcessState::Running { pid, .. } => format!("pid {pid}"),
        ProcessState::Exited { how, .. } => how.clone(),
    }
}

fn waiting_words(link: Link) -> &'static str {
    match link {
        Link::Idle => "",
        Link::Opening => "Connecting to the console.",
        Link::Live => "No output yet.",
        Link::Lost { .. } => "The gateway does not answer.",
    }
}

fn toggle(screen: Screen) {
    match screen.follow.get_untracked() {
        Follow::Following => screen.follow.set(Follow::Paused),
        Follow::Paused => {
            screen.follow.set(Follow::Following);
            screen.unread.set(0);
            #[cfg(feature = "hydrate")]
            stream::scroll_to_end(screen);
        }
    }
}

fn clear(screen: Screen) {
    screen.lines.update_value(Lines::clear);
    screen.unread.set(0);
    #[cfg(feature = "hydrate")]
    stream::draw(screen);
}

/// Pauses the terminal when the user scrolls back. Ends the pause when the user scrolls to the end.
fn scrolled(screen: Screen) {
    #[cfg(feature = "hydrate")]
    stream::scrolled(screen);
    #[cfg(not(feature = "hydrate"))]
    let _ = screen;
}

fn copy(screen: Screen, copied: RwSignal<bool>) {
    #[cfg(feature = "hydrate")]
    stream::copy(screen, copied);
    #[cfg(not(feature = "hydrate"))]
    let _ = (screen, copied);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_described_by_its_pid_or_by_how_it_exited() {
        assert_eq!(
            process_words(&ProcessState::Running {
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
        assert_eq!(process_words(&exited), "killed (SIGKILL)");
    }
}
