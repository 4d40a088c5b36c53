//! The pages for somebody who operates a chat: the search for people and rooms, one person, and the reports. Nothing on
//! them acts in a user's name.

pub mod person;
pub mod reports;
pub mod search;

use leptos::prelude::*;
use wiber_api::people::ShownMessage;

use crate::{
    live::{Live, use_live},
    markup::{Markup, markup},
    pages,
    reactive::memo,
    ui::{
        clock::Clock,
        parts::parameter,
        sheet::{anchor, bdi},
    },
};

/// Returns a parameter of the page's URL. The router's own parameters are decoded twice.
fn query_parameter(name: &'static str) -> Memo<String> {
    let search = leptos_router::hooks::use_location().search;
    memo(move || parameter(&search.read(), name))
}

fn person_link(name: &str) -> Markup {
    anchor(&pages::person(name), name)
}

fn online_word(sockets: u64) -> Markup {
    if sockets > 0 {
        markup!(r#"<b class="online">online</b>"#)
    } else {
        markup!(r#"<span class="qq">offline</span>"#)
    }
}

/// Links to a room by its title, and adds its name.
fn room_link(room: &str, title: Option<&str>) -> Markup {
    let name = title.map_or_default(|_| markup!(r#" <span class="qq">{}</span>"#, bdi(room)));
    markup!("{}{name}", anchor(&pages::chat(room), title.unwrap_or(room)); name)
}

fn text_of(message: &ShownMessage) -> Markup {
    (message.text.as_deref()).map_or_else(|| markup!(r#"<i class="qq">hidden from your role</i>"#), bdi)
}

/// Formats times for markup that must not change every second.
#[derive(Clone, Copy)]
struct Times(Live);

impl Times {
    fn new() -> Self {
        Self(use_live())
    }

    fn of(self, at_ms: i64) -> String {
        let clock = Clock {
            now_ms: self.0.last_frame_at_untracked(),
            offset_min: self.0.utc_offset_min(),
        };
        clock.format_time(at_ms)
    }
}
