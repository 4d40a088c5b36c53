//! Shows an application's end users on this gateway, who stores most, and the reasons why the gateway refused users.

use leptos::prelude::*;
use wiber_api::{
    console::AppUsers,
    words::{bytes, count_with_noun, group_digits},
};

use crate::{
    markup::Markup,
    pages,
    reactive::memo,
    ui::{
        parts::{paragraph, section},
        sheet::{Columns, anchor, sheet},
    },
};

const COLUMNS: Columns = &[
    ("", "cause of refusal"),
    ("num", "refused since the gateway started"),
];
const STORED_COLUMNS: Columns = &[
    ("", "who stores most"),
    ("num", "stored within a day"),
    ("num", "refused messages"),
];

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
    let warnings = memo(move || {
        let warnings = figures.get().unwrap_or_default().warnings;
        warnings
            .iter()
            .flat_map(|text| ["! ", text, ". "])
            .collect::<String>()
    });
    let budget = memo(move || {
        let now = figures.get().unwrap_or_default();
        now.budget_bytes
            .zip(now.free_bytes)
            .map_or_else(String::new, |(budget, free)| {
                format!(
                    "Each user may store {} a day. {} are left for all users.",
                    bytes(budget),
                    bytes(free)
                )
            })
    });
    let stored = memo(move || {
        let users = figures.get().unwrap_or_default().storing_most.into_iter();
        let rows = users.map(|each| {
            let cells = vec![
                anchor(&pages::person(&each.user), &each.user),
                Markup::from_part(&bytes(each.bytes)),
                Markup::from_part(&group_digits(each.refused)),
            ];
            (each.user, cells)
        });
        rows.collect()
    });
    let is_open = memo(move || figures.read().is_some());
    let card = move || {
        let content = vec![
            paragraph("alarm", warnings),
            paragraph("", connected),
            sheet(COLUMNS, rows, memo(|| "Nothing was refused.".to_owned()), None),
            paragraph("", budget),
            sheet(
                STORED_COLUMNS,
                stored,
                memo(|| "No user has stored anything within a day.".to_owned()),
                None,
            ),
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
