//! The routes behind the pages for somebody who operates a chat. They change nothing, and give the role `look` no text
//! that people have written.

mod reports;

use std::time::Duration;

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use wiber_api::{
    people::{ChatKind, ChatOfPerson, FoundNames, FoundPerson, Person, ShownMessage},
    role::UserRole,
    service::ServiceError,
    words::percent_encode,
};
use wiber_client::{Client, ConversationQuery, Declined, RoomError};
use wiber_protocol::{
    chat::{
        conversation::{Conversation, check_person},
        directory::{BestMatches, Directory, NameSearch, title_in},
        rooms::check_room,
    },
    line::check_topic,
};

use super::outage::fail_fast_on_outage;
use crate::{
    openapi::{Routes, Section},
    reports::fetch_report,
    request::{ApiError, GatewayState, QueryOf, TextRule, conversations::redact_for_role, from_params},
};

/// Timeout for one node's search through all names. After it, the gateway asks the next node.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const SHOWN_CHARS: usize = 1_000;
const NAME_RULE: TextRule = ("a text of at most 256 bytes", |text| text.len() <= 256);

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Dashboard)
        .for_look("GET /api/people", search)
        .summary("find_people", "Find people and rooms by name")
        .for_look("GET /api/people/person", person)
        .summary("get_person", "Describe a person, and list their chats")
        .for_look("GET /api/people/chat", chat)
        .summary("get_chat_kind", "Say whether a topic is a room")
        .errors(&[409])
        .for_look("GET /api/reports", reports::list)
        .summary("list_reports", "List the open reports, each with its context")
        .errors(&[409])
}

async fn ask_a_node<T: DeserializeOwned>(gateway: &GatewayState, path: &str) -> Result<T, ServiceError> {
    gateway.messages.running_client()?;
    let report = fetch_report(&gateway.cluster, path, SEARCH_TIMEOUT).await?;
    report.ok_or_else(|| {
        let reason = "No node lists people. That needs nodes of version 0.6.0, and a login of the gateway with the rights \
                      `monitor`, and `subscribe` for `>`.";
        ServiceError::Unavailable(reason.to_owned())
    })
}

#[derive(JsonSchema)]
struct NameQuery {
    /// A part of a name or of a room's title, in any case. The role `look` does not search titles.
    find: Option<String>,
}

from_params!(NameQuery {
    find: text_that(NAME_RULE),
});

async fn search(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(query): QueryOf<NameQuery>,
) -> Result<Json<FoundNames>, ApiError> {
    let text = query.find.unwrap_or_default();
    let titles = role > UserRole::Look;
    let path = format!("/people?find={}&titles={titles}", percent_encode(&text));
    let known: Directory = ask_a_node(&gateway, &path).await?;
    let search = NameSearch::new(&text);
    let sockets = gateway
        .presence
        .sockets_of(|name| search.fit(name).is_some())
        .await;
    // A user who is online may have no chat yet.
    let mut best = BestMatches::default();
    for name in known.people.iter().chain(sockets.keys()) {
        if let Some(fit) = search.fit(name) {
            best.add(fit, name.as_str());
        }
    }
    let with_sockets = |name: &str| FoundPerson {
        name: name.to_owned(),
        sockets: sockets.get(name).copied().unwrap_or(0),
    };
    Ok(Json(FoundNames {
        has_more_people: known.has_more_people || best.has_more,
        people: best.into_list().into_iter().map(with_sockets).collect(),
        rooms: known.rooms,
        has_more_rooms: known.has_more_rooms,
    }))
}

#[derive(JsonSchema)]
struct PersonQuery {
    /// The person's whole name.
    name: String,
    /// The `next_after` of the previous page.
    after: Option<String>,
}

from_params!(PersonQuery {
    name: checked(check_person) => given,
    after: text(),
});

async fn person(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(PersonQuery { name, after }): QueryOf<PersonQuery>,
) -> Result<Json<Person>, ApiError> {
    let facts = ask_a_node(&gateway, &format!("/person?name={}", percent_encode(&name))).await?;
    let mut query = ConversationQuery::new(&name);
    query.rooms = true;
    query.after = after;
    let page = redact_for_role(role, gateway.messages.conversations(query).await?);
    let figures = gateway.app_figures.as_deref();
    Ok(Json(Person {
        sockets: gateway.presence.socket_count_of(&name).await,
        facts,
        today_bytes: figures.map(|figures| figures.usage.lock().bytes_of(&name, tokio::time::Instant::now())),
        budget_bytes: figures.and_then(|figures| figures.health.lock().budget_bytes),
        chats: page.conversations.into_iter().map(listed_chat).collect(),
        next_after: page.next_after,
    }))
}

/// Returns the start of a message's text. `None` stands for bytes.
fn excerpt(text: Option<&str>) -> String {
    let text = text.unwrap_or("(binary)");
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn listed_chat(row: Conversation) -> ChatOfPerson {
    ChatOfPerson {
        title: row.data.as_ref().and_then(title_in),
        last: row.last.map(|last| ShownMessage {
            offset: last.offset,
            user: last.sender,
            at_ms: last.at_ms,
            text: Some(excerpt(last.text.as_deref())),
        }),
        topic: row.topic,
        with: row.with,
        participants: row.participants,
    }
}

#[derive(JsonSchema)]
struct TopicQuery {
    /// The name of a topic, which need not exist.
    topic: String,
}

from_params!(TopicQuery {
    topic: checked(check_topic) => given,
});

async fn chat(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(TopicQuery { topic }): QueryOf<TopicQuery>,
) -> Result<Json<ChatKind>, ApiError> {
    let client = gateway.messages.running_client()?;
    let asking = async { Ok(chat_kind(client, &topic, role).await?) };
    let kind = fail_fast_on_outage(&gateway, asking).await?;
    Ok(Json(ChatKind { topic, ..kind }))
}

async fn chat_kind(client: &Client, topic: &str, role: UserRole) -> Result<ChatKind, RoomError> {
    if check_room(topic).is_err() {
        return Ok(ChatKind::default());
    }
    match client.participants(topic, None, 1).await {
        Err(RoomError::Declined(Declined::NotARoom)) => {
            return Ok(ChatKind::default());
        }
        answer => answer?,
    };
    let data = match client.room_data(topic).await {
        // Before log format 8, no room has data.
        Err(RoomError::Declined(_)) => None,
        data => data?.filter(|_| role > UserRole::Look),
    };
    Ok(ChatKind {
        topic: topic.to_owned(),
        is_room: true,
        title: data.as_ref().and_then(title_in),
    })
}
