//! The page `/clients`. It lists the connected clients, tails messages live, and lets the user send a request and see
//! the reply.

mod request;
mod tail;
mod users;

use leptos::prelude::*;
use leptos_meta::Title;
use wiber_api::{
    bidi::isolate_bidi,
    console::ClusterClients,
    role::UserRole,
    words::{as_float, bytes, count_with_noun, group_digits, join_with_and, per_second, percent_encode},
};
use wiber_protocol::clients::{ConnectedClient, NodeClients};

use crate::{
    live::{Live, use_live},
    markup::{Markup, markup},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Refresh},
    role::has_role,
    ui::{
        controls::field,
        parts::{NONE, link, paragraph, section, span, stale_note, text_if, time_or_age_text},
        sheet::{Columns, Row, sheet},
    },
};

const COLUMNS: Columns = &[
    ("m client", "client"),
    ("nw", "node"),
    ("nw", "port"),
    ("", "user"),
    ("m nw", "since"),
    ("m", "subscriptions"),
    ("num", "sends"),
    ("num", "receives"),
    ("num", "backlog"),
];
const MAX_ROWS: usize = 100;

fn client_row(live: Live, node: &NodeClients, client: &ConnectedClient, before: Option<&NodeClients>) -> Row {
    let rate = |count: fn(&ConnectedClient) -> u64| {
        let rate = before
            .filter(|before| before.at_ms < node.at_ms)
            .and_then(|before| {
                let same = before
                    .clients
                    .iter()
                    .find(|old| (&old.address, old.since_ms) == (&client.address, client.since_ms))?;
                Some(
                    as_float(count(client).saturating_sub(count(same))) * 1_000.0
                        / as_float(node.at_ms - before.at_ms),
                )
            });
        markup!(
            "{} <span class=qq>{} in all</span>",
            rate.map_or_default(per_second),
            group_digits(count(client))
        )
    };
    let more = client.subscription_count - client.subscriptions.len() as u64;
    let texts = [
        client
            .name
            .iter()
            .chain([&client.address])
            .map(|text| isolate_bidi(text))
            .collect::<Vec<_>>()
            .join(" "),
        node.node.clone(),
        match client.port.as_str() {
            "line" => "Wiber",
            "nats" => "NATS",
            _ => "NATS WebSocket",
        }
        .to_owned(),
        client.user.clone().unwrap_or(NONE.to_owned()),
        time_or_age_text(live, client.since_ms, node.at_ms),
        isolate_bidi(&client.subscriptions.join(", "))
            + &text_if(more > 0, format!(" and {} more", group_digits(more))),
    ];
    let figures = [
        rate(|client| client.sent),
        rate(|client| client.received),
        Markup::from_part(&bytes(client.backlog_bytes)),
    ];
    (
        format!(
            "{} {} {} {}",
            node.node, client.since_ms, client.port, client.address
        ),
        texts
            .iter()
            .map(|text| Markup::from_part(text))
            .chain(figures)
            .collect(),
    )
}

#[component]
pub fn ClientsPage() -> impl IntoView {
    let (live, wanted) = (use_live(), RwSignal::new(String::new()));
    let loaded = rest::load::<ClusterClients>(Refresh::Seconds(2), || "/api/clients".to_owned());
    // The previous report, and the newest.
    let reports = Memo::new(move |old: Option<&[ClusterClients; 2]>| {
        [
            old.map_or_default(|old| old[1].clone()),
            loaded.value.get().unwrap_or_default(),
        ]
    });
    let rows: Memo<Vec<Row>> = memo(move || {
        let ([before, now], wanted) = (&*reports.read(), Markup::from_part(&wanted.get()));
        let mut all: Vec<_> = now
            .nodes
            .iter()
            .flat_map(|node| node.clients.iter().map(move |client| (node, client)))
            .collect();
        wiber_api::sort::sort_by_key(&mut all, |(_, client)| {
            (
                client.backlog_bytes < 64 << 10,
                client.subscription_count + client.sent == 0,
                client.since_ms,
            )
        });
        let rows = all.into_iter().map(|(node, client)| {
            client_row(
                live,
                node,
                client,
                before.nodes.iter().find(|old| old.node == node.node),
            )
        });
        rows.filter(|row| {
            row.1[..6]
                .iter()
                .any(|cell| cell.as_str().contains(wanted.as_str()))
        })
        .take(MAX_ROWS)
        .collect()
    });
    let count = move || reports.read()[1].nodes.iter().map(|node| node.count).sum::<u64>();
    let unknown = memo(move || {
        let names = &reports.read()[1].unknown;
        text_if(
            !names.is_empty(),
            format!(" · no list from {}", join_with_and(names)),
        )
    });
    let extent = memo(move || {
        text_if(
            count() > rows.read().len() as u64,
            format!(
                "{} of {}. A node names only its busiest connections.",
                rows.read().len(),
                group_digits(count())
            ),
        )
    });
    let connections = vec![
        view! { <div class="sheet-form needs-wasm">{field("find", "address, user, subject", wanted)}</div> }
            .into_any(),
        sheet(
            COLUMNS,
            rows,
            memo(|| {
                "No connection to a node matches. An application’s users connect to a gateway.".to_owned()
            }),
            None,
        ),
        paragraph("small q", extent),
        link(
            "word",
            memo(move || prefixed(&format!("/people?find={}", percent_encode(wanted.read().trim())))),
            memo(move || {
                text_if(
                    !wanted.read().trim().is_empty(),
                    "Look for this name under People",
                )
            }),
        ),
    ];
    let tools = has_role(UserRole::Publish).then(|| {
        view! { <div class="two needs-wasm">{vec![tail::tail_section(), request::request_form()]}</div> }
            .into_any()
    });
    view! {
        <Title text="Clients · Wiber" />
        <div class="lede">
            <h1>{span("", memo(move || count_with_noun(count(), "connection", "connections")))}{span("alarm", unknown)}</h1>
            {crate::ui::addresses::addresses(memo(|| crate::conversation::DEFAULT_CONVO))}
        </div>
        {stale_note(loaded.error, memo(move || loaded.value.read().is_some()))}
        {users::users_section(memo(move || reports.read()[1].app_users.clone()))}
        {tools}
        {section("", "Connections", "Users of HTTP and of this page appear as connections of the gateway.".into_any(), connections)}
    }
}
