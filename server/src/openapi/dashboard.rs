//! Describes the routes that Leptos registers: the dashboard's pages and its server functions.

use axum::{Json, response::Html};
use leptos::server_fn::ServerFn;
use leptos_axum::generate_route_list;
use schemars::JsonSchema;
use serde_json::{Value, json};
use wiber_app::{App, api};

use super::{Describe, Operation, Route, Section, schemas};

/// Describes a server function. Does not compile unless it lists exactly the function's arguments.
macro_rules! function {
    ($name:ident { $($argument:ident: $text:literal),+ $(,)? }) => {
        function::<api::$name>().with(|operation| {
            let _ = |api::$name { $($argument: _),+ }| ();
            let arguments = json!({
                $(stringify!($argument): argument(operation, |all: api::$name| all.$argument, $text)),+
            });
            operation.body("application/json", &object_of(&arguments));
        })
    };
}

fn function<F: ServerFn<Output: JsonSchema>>() -> Route {
    let id = F::PATH.trim_start_matches("/api/").replace('/', "_");
    Route::post(F::PATH, &id).with(Json::<F::Output>::describe)
}

fn argument<F, T: JsonSchema>(operation: &mut Operation<'_>, _: fn(F) -> T, text: &str) -> Value {
    let mut schema = operation.schema::<T>();
    schema["description"] = text.into();
    schema
}

fn object_of(arguments: &Value) -> Value {
    let required = schemas::entries(arguments).filter(|(_, schema)| schema["type"][1] != "null");
    let required: Vec<_> = required.map(|(name, _)| name).collect();
    json!({"type": "object", "properties": arguments, "required": required})
}

pub(super) fn functions() -> [Route; 8] {
    [
        function::<api::StopCluster>()
            .summary(Section::Cluster, "Stop all nodes")
            .details("Nodes that the gateway could not start again keep running.")
            .errors(&[400, 422]),
        function!(AddMember {
            id: "The name of the new member.",
            replaces: "A member to remove in the same step.",
        })
        .summary(Section::Cluster, "Add a member")
        .details("Answers when the new member has copied the log.")
        .errors(&[404, 409]),
        function!(RemoveMember {
            id: "The name of the member. Its process keeps running."
        })
        .summary(Section::Cluster, "Remove a member")
        .errors(&[404, 409]),
        function!(InjectClockFault {
            node: "The name of a node that runs with `--allow-faults`.",
            skew_ms: "How far the clock is ahead, in milliseconds. At most ten days in either direction.",
            drift_ppm: "How much faster the clock runs, from -1,000 to 1,000 parts per million.",
        })
        .summary(Section::Cluster, "Inject a clock fault")
        .details("Set `skew_ms`, `drift_ppm` or both.")
        .errors(&[404]),
        function::<api::StartCluster>()
            .summary(Section::Dashboard, "Start all nodes")
            .errors(&[422]),
        function!(ActOnNode {
            node: "The name of the node.",
            action: "What to do with the node."
        })
        .summary(Section::Dashboard, "Start or stop a node")
        .errors(&[404]),
        function!(Publish {
            convo: "The topic of the conversation.",
            message: "One line of text.",
            sender: "A name to put before the text.",
            message_id: "A message is stored once per id.",
            exact: "If true, the message may have several lines and keeps its white space.",
        })
        .summary(Section::Dashboard, "Publish a line")
        .errors(&[409, 507]),
        function!(ReadHistory {
            convo: "The topic of the conversation.",
            count: "How many of the newest messages to return.",
        })
        .summary(Section::Dashboard, "Read a conversation"),
    ]
}

pub(super) fn pages() -> impl Iterator<Item = Route> {
    generate_route_list(App).into_iter().map(|page| {
        let name = match page.path() {
            "/topics/{topic}" => Some("topic"),
            "/groups" => Some("group_list"),
            path => path
                .rsplit('/')
                .find(|part| !part.is_empty() && !part.starts_with('{')),
        };
        Route::get(page.path(), &format!("page_{}", name.unwrap_or("cluster")))
            .summary(Section::Dashboard, "Show a page")
            .errors(&[404])
            .with(describe_page)
    })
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
        let described = super::functions().map(|route| format!("{} {}", route.method, route.path));
        assert_eq!(served, described.into());
    }
}
