//! The page `/topics/delete`, which deletes a topic after the user has typed its name.

use axum::{
    extract::State,
    response::{IntoResponse as _, Redirect},
};
use leptos::prelude::*;
use schemars::JsonSchema;
use wiber_client::{TopicDetails, TopicOp};

use super::{
    layout::{Layout, Shown},
    list::contents,
};
use crate::{
    http::{
        body::FormBody,
        topics::{change, find},
    },
    request::{ApiError, FromParams, GatewayState, Params, QueryOf},
};

#[derive(JsonSchema)]
pub(super) struct DeleteQuery {
    /// The topic to delete.
    topic: String,
}

impl FromParams for DeleteQuery {
    const NAMES: &'static [&'static str] = &["topic"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            topic: params.text("topic")?.unwrap_or_default(),
        })
    }
}

#[derive(JsonSchema)]
pub(super) struct Confirmation {
    /// The name of the topic, as the user typed it.
    name: String,
    /// The id of the change, so that a form that is sent twice deletes only once.
    id: Option<String>,
}

impl FromParams for Confirmation {
    const NAMES: &'static [&'static str] = &["name", "id"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            name: params.required_text("name")?,
            id: params.text("id")?,
        })
    }
}

pub(super) async fn ask(
    State(gateway): State<GatewayState>,
    layout: Layout,
    QueryOf(DeleteQuery { topic }): QueryOf<DeleteQuery>,
) -> Shown {
    page(&gateway, &layout, &topic, None, None).await
}

pub(super) async fn submit(
    State(gateway): State<GatewayState>,
    layout: Layout,
    QueryOf(DeleteQuery { topic }): QueryOf<DeleteQuery>,
    FormBody(Confirmation { name, id }): FormBody<Confirmation>,
) -> Shown {
    let deleted = if name.trim() == topic {
        change(&gateway, topic.clone(), TopicOp::Delete, id.clone()).await
    } else {
        Err(ApiError::invalid(
            "This is not the topic’s name. Nothing was deleted.",
        ))
    };
    match deleted {
        Ok(_) => Shown(Redirect::to(&layout.link("/topics", &[("deleted", &topic)])).into_response()),
        Err(problem) => page(&gateway, &layout, &topic, id, Some(problem)).await,
    }
}

/// `id` and `problem` are those of the previous attempt.
async fn page(
    gateway: &GatewayState,
    layout: &Layout,
    name: &str,
    id: Option<String>,
    problem: Option<ApiError>,
) -> Shown {
    let topic = find(gateway, name).await;
    // An id of the client library is part of a sequence, and could expire while the form is open.
    let id = id.unwrap_or_else(|| format!("form{:032x}", rand::random::<u128>()));
    let content = view! {
        <div class="lede"><h1>"Delete "<b>{name.to_owned()}</b>"?"</h1></div>
        {topic.as_ref().ok().map(|topic| form(layout, topic, id))}
    };
    layout.page("Delete a topic", content.into_any(), problem.or(topic.err()))
}

fn form(layout: &Layout, topic: &TopicDetails, id: String) -> AnyView {
    view! {
        <p>
            {format!("This deletes its contents ({}), its settings and its consumer groups. ", contents(topic))}
            <b>"It cannot be undone."</b>
        </p>
        <form method="post" action=layout.link("/topics/delete", &[("topic", &topic.topic)])>
            <input type="hidden" name="id" value=id />
            <label for="name">"Type the topic’s name"</label>
            <input id="name" name="name" autocomplete="off" autocapitalize="off" spellcheck="false" required autofocus />
            <button class="btn primary">"Delete the topic"</button>
            <a href=layout.link("/topics", &[])>"Cancel"</a>
        </form>
    }
    .into_any()
}
