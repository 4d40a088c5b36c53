//! Describes the routes that Leptos registers: the dashboard's pages and its server functions.

use axum::{Json, response::Html};
use leptos::server_fn::ServerFn;
use leptos_axum::generate_route_list;
use schemars::JsonSchema;
use serde_json::{Value, json};
use wiber_api::role::UserRole::{self, Look, Operate, Publish};
use wiber_app::{App, api};

use super::{Describe, Operation, Routes, Section, schemas};
use crate::request::GatewayState;

/// Describes the arguments of a server function. Compilation fails unless the macro call lists exactly the function's
/// arguments.
macro_rules! arguments {
    ($name:ident { $($argument:ident: $text:literal),+ $(,)? }) => {
        |operation| {
            let _ = |api::$name { $($argument: _),+ }| ();
            let arguments = json!({
                $(stringify!($argument): argument(operation, |all: api::$name| all.$argument, $text)),+
            });
            operation.set_body("application/json", &object_schema(&arguments));
        }
    };
}

impl Routes<GatewayState> {
    fn server_fn<F: ServerFn<Output: JsonSchema>>(self, role: UserRole, summary: &'static str) -> Self {
        self.declare(role, &format!("POST {}", F::PATH))
            .summary(&F::PATH.trim_start_matches("/api/").replace('/', "_"), summary)
            .with_description_part(Json::<F::Output>::describe)
    }
}

fn argument<F, T: JsonSchema>(operation: &mut Operation<'_>, _: fn(F) -> T, text: &str) -> Value {
    let mut schema = operation.schema::<T>();
    schema["description"] = text.into();
    schema
}

fn object_schema(arguments: &Value) -> Value {
    let required = schemas::entries(arguments).filter(|(_, schema)| schema["type"][1] != "null");
    let required: Vec<_> = required.map(|(name, _)| name).collect();
    json!({"type": "object", "properties": arguments, "required": required})
}

pub(super) fn functions() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .server_fn::<api::StopCluster>(Operate, "Stop all nodes")
        .details("Nodes that the gateway could not start again keep running.")
        .errors(&[400, 422])
        .server_fn::<api::AddMember>(Operate, "Add a member")
        .with_description_part(arguments!(AddMember {
            id: "The name of the new member.",
            replaces: "A member to remove in the same step.",
        }))
        .details("Answers when the new member has copied the log.")
        .errors(&[404, 409])
        .server_fn::<api::RemoveMember>(Operate, "Remove a member")
        .with_description_part(arguments!(RemoveMember {
            id: "The name of the member. Its process keeps running."
        }))
        .errors(&[404, 409])
        .server_fn::<api::InjectClockFault>(Operate, "Inject a clock fault")
        .with_description_part(arguments!(InjectClockFault {
            node: "The name of a node that runs with `--allow-faults`.",
            skew_ms: "How far the clock is ahead, in milliseconds. At most ten days in either direction.",
            drift_ppm: "How much faster the clock runs, from -1,000 to 1,000 parts per million.",
        }))
        .details("Set `skew_ms`, `drift_ppm` or both.")
        .errors(&[404])
        .section(Section::Dashboard)
        .server_fn::<api::StartCluster>(Operate, "Start all nodes")
        .errors(&[422])
        .server_fn::<api::ActOnNode>(Operate, "Start or stop a node")
        .with_description_part(arguments!(ActOnNode {
            node: "The name of the node.",
            action: "What to do with the node."
        }))
        .errors(&[404])
        .server_fn::<api::Publish>(Publish, "Publish a line")
        .with_description_part(arguments!(Publish {
            convo: "The topic of the conversation.",
            message: "One line of text.",
            sender: "A name to put before the text.",
            message_id: "A message is stored once per id.",
            exact: "If true, the message may have several lines and keeps its white space. With a `sender`, the call is then audited.",
            seen: "In a conversation of the sender, the newest offset that the sender had read when writing.",
            in_room: "If true, `convo` is a room, and the sender must be a participant.",
        }))
        .errors(&[409, 507])
        .server_fn::<api::ReadHistory>(Publish, "Read a conversation")
        .with_description_part(arguments!(ReadHistory {
            convo: "The topic of the conversation.",
            count: "How many of the newest messages to return.",
        }))
}

/// Every role may open every page, because a page gets its data with the role of its user.
pub(super) fn pages() -> Routes<GatewayState> {
    let mut routes = Routes::new(Section::Dashboard);
    for page in generate_route_list(App) {
        let name = match page.path() {
            "/topics/{topic}" => Some("topic"),
            "/queues/{queue}" => Some("queue"),
            "/groups" => Some("group_list"),
            path => path
                .rsplit('/')
                .find(|part| !part.is_empty() && !part.starts_with('{')),
        };
        routes = routes
            .declare(Look, &format!("GET {}", page.path()))
            .summary(&format!("page_{}", name.unwrap_or("cluster")), "Show a page")
            .errors(&[404])
            .with_description_part(describe_page);
    }
    routes
}

fn describe_page(operation: &mut Operation<'_>) {
    Html::<String>::describe(operation);
    // A page accepts any name, and explains an invalid one in its text.
    for parameter in &mut operation.parameters {
        parameter["schema"] = json!({"type": "string"});
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use leptos::server_fn::axum::server_fn_paths;

    #[test]
    fn every_server_function_is_described() {
        let served: BTreeSet<_> = server_fn_paths()
            .map(|(path, method)| format!("{method} {path}"))
            .collect();
        let described = super::functions().described.into_iter();
        let described = described.map(|route| format!("{} {}", route.method, route.path));
        assert_eq!(served, described.collect());
    }
}
