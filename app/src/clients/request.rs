//! Sends one request, and shows its reply.

use leptos::prelude::*;
use wiber_api::words::percent_encode;
use wiber_protocol::{
    clients::{NatsMessage, NatsRequest},
    line::RecordDetails,
};

use crate::{
    reactive::memo,
    rest::{self, Body},
    ui::{
        controls::{checkbox, field},
        parts::{Operation, paragraph, section},
        sheet::form,
    },
};

pub(super) fn request_form() -> AnyView {
    let [to, text, reply] = [(); 3].map(|()| RwSignal::new(String::new()));
    let (is_nats, asking) = (RwSignal::new(false), Operation::default());
    let send = move || {
        let (subject, text, is_nats) = (to.get().trim().to_owned(), text.get(), is_nats.get());
        reply.set(String::new());
        asking.start(async move {
            let answer = if subject.is_empty() {
                return Err(crate::api::ApiError::new("Name a topic or a subject.".to_owned()));
            } else if is_nats {
                let answer: NatsMessage = rest::send(
                    "POST",
                    "/api/nats/request",
                    Some(Body::json(&NatsRequest { subject, text })),
                )
                .await?;
                answer.headers + &answer.text
            } else {
                let body = Body {
                    content_type: "application/octet-stream",
                    bytes: text.into(),
                };
                rest::send::<RecordDetails>(
                    "POST",
                    &format!("/api/topics/{}/request?timeout_ms=5000", percent_encode(&subject)),
                    Some(body),
                )
                .await?
                .text
            };
            reply.try_set(answer);
            Ok("The reply:".to_owned())
        });
    };
    let fields = vec![
        field("to", "prices", to),
        field("text", "apples", text),
        checkbox("NATS subject", is_nats),
    ];
    section(
        "",
        "Request",
        "Waits five seconds for a reply.".into_any(),
        vec![
            form("Send", fields, Box::new(send)),
            asking.note(),
            paragraph("m reply", memo(move || reply.get())),
        ],
    )
}
