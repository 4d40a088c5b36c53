//! Shows an application's end users on this gateway, and the reasons why the gateway refused users.

use leptos::prelude::*;
use wiber_api::{
    console::AppUsers,
    words::{count_with_noun, group_digits},
};

use crate::{
    markup::Markup,
    reactive::memo,
    ui::{
        parts::{paragraph, section},
        sheet::{Columns, sheet},
    },
};

const COLUMNS: Columns = &[("", "cause of refusal"), ("num", "since the gateway started")];

pub(super) fn users_section(figures: Memo<Option<AppUsers>>) -> AnyView {
    let connected = memo(move || {
        let now = figures.get().unwrap_or_default();
        format!(
            "{} connected, with {} and {}.",
            count_with_noun(now.users, "user is", "users are"),
            count_with_noun(now.sockets, "socket", "sockets"),
            count_with_noun(now.subscriptions, "subscription", "subscriptions"),
        )
    });
    let rows = memo(move || {
        let refusals = figures.get().unwrap_or_default().refusals.into_iter();
        let rows = refusals.map(|each| {
            let cells = vec![
                Markup::from_part(&each.cause.replace('_', " ")),
                Markup::from_part(&group_digits(each.count)),
            ];
            (each.cause, cells)
        });
        rows.collect()
    });
    let is_open = memo(move || figures.read().is_some());
    let card = move || {
        let content = vec![
            paragraph("", connected),
            sheet(COLUMNS, rows, memo(|| "Nothing was refused.".to_owned()), None),
        ];
        section(
            "app-users",
            "Users of your application",
            "On this gateway.".into_any(),
            content,
        )
    };
    (move || is_open.get().then(card)).into_any()
}
