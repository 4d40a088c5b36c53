//! Derives the server functions from the REST routes. A function takes the route's path variables, parameters and body as one
//! JSON object. The route's handler answers it, so the two cannot differ.

use axum::http::Method;
use schemars::SchemaGenerator;

use super::{Operation, Route, Routes, Section, schemas};

/// The name of each function, and its route.
const FUNCTIONS: &[(&str, &str)] = &[
    ("get_cluster", "GET /api/cluster"),
    ("list_nodes", "GET /cluster/nodes"),
    ("act_on_node", "POST /api/nodes/{id}/{action}"),
    ("get_log_entries", "GET /api/nodes/{id}/log"),
    ("get_activity", "GET /api/activity"),
    ("get_invariants", "GET /api/invariants"),
    ("list_topics", "GET /api/topics"),
    ("get_overview", "GET /api/overview"),
    ("get_topic", "GET /api/topics/{topic}"),
    ("create_topic", "PUT /api/topics/{topic}"),
    ("set_topic", "PATCH /api/topics/{topic}"),
    ("purge_topic", "POST /api/topics/{topic}/purge"),
    ("delete_topic", "DELETE /api/topics/{topic}"),
    ("publish_record", "POST /api/topics/{topic}/records"),
    ("publish_batch", "POST /api/batch"),
    ("request_reply", "POST /api/topics/{topic}/request"),
    ("read_records", "GET /api/topics/{topic}/records"),
    ("search_records", "GET /api/topics/{topic}/search"),
    ("list_delayed", "GET /api/topics/{topic}/delayed"),
    (
        "cancel_delayed",
        "DELETE /api/topics/{topic}/delayed/{message_id}",
    ),
    ("read_value", "GET /api/topics/{topic}/keys/{key}"),
    ("read_table", "GET /api/topics/{topic}/table"),
    ("list_groups", "GET /api/groups"),
    ("get_topic_groups", "GET /api/topics/{topic}/groups"),
    ("put_group", "PUT /api/groups/{topic}/{group}"),
    ("set_group", "PATCH /api/groups/{topic}/{group}"),
    ("seek_group", "POST /api/groups/{topic}/{group}/seek"),
    ("delete_group", "DELETE /api/groups/{topic}/{group}"),
    ("pull", "POST /api/groups/{topic}/{group}/pull"),
    ("ack", "POST /api/groups/{topic}/{group}/ack"),
    ("nack", "POST /api/groups/{topic}/{group}/nack"),
    ("extend", "POST /api/groups/{topic}/{group}/extend"),
    ("reject", "POST /api/groups/{topic}/{group}/reject"),
    ("redrive", "POST /api/groups/{topic}/{group}/redrive"),
    ("drop_dead_letters", "POST /api/groups/{topic}/{group}/drop"),
    ("republish_dead_letter", "POST /api/topics/{topic}/republish"),
    ("list_faults", "GET /api/faults"),
    ("set_fault", "POST /api/faults"),
    ("play_scenario", "POST /api/faults/scenario"),
    ("heal_faults", "POST /api/faults/heal"),
    ("read_trace", "GET /api/trace"),
    ("follow_message", "GET /api/trace/message"),
    ("replay_election", "GET /api/trace/election"),
    ("get_attention", "GET /api/attention"),
    ("rank_groups", "GET /api/overview/groups"),
    ("list_clients", "GET /api/clients"),
    ("get_trend", "GET /api/trend"),
    ("get_life", "GET /api/topics/{topic}/life"),
    ("list_values", "GET /api/topics/{topic}/values"),
    ("tail_subjects", "POST /api/nats/tail"),
    ("request_subject", "POST /api/nats/request"),
    ("start_sample", "POST /api/sample"),
    ("remove_sample", "DELETE /api/sample"),
    ("allow_faults", "POST /api/faults/allow"),
];

/// Returns the method and the route behind the path of a function.
pub(crate) fn function_route(path: &str) -> Option<(&'static str, &'static str)> {
    let name = path.strip_prefix("/api/fn/")?;
    FUNCTIONS
        .iter()
        .find(|(known, _)| *known == name)?
        .1
        .split_once(' ')
}

/// What it takes to serve a function.
pub(crate) struct Function {
    pub(crate) path: String,
    pub(crate) method: Method,
    pub(crate) route: String,
    /// The names of all arguments.
    pub(crate) keys: Vec<String>,
}

impl<S> Routes<S> {
    /// Describes the functions of these routes. The caller must serve them.
    pub(crate) fn derive_functions(&mut self) -> Vec<Function> {
        let mut generator = SchemaGenerator::default();
        let derive = |(name, request): &(&str, &str)| {
            let is_its =
                |route: &&Route| request.split_once(' ') == Some((route.method.as_str(), &route.path));
            let route = self
                .described
                .iter()
                .find(is_its)
                .expect("each function has a route")
                .clone();
            let described = Route {
                method: Method::POST,
                path: format!("/api/fn/{name}"),
                id: format!("fn_{name}"),
                section: Section::Functions,
                ..route.clone()
            };
            let operation = Operation::build(&described, &mut generator);
            let arguments = &operation["requestBody"]["content"]["application/json"]["schema"]["properties"];
            let function = Function {
                path: described.path.clone(),
                method: route.method,
                route: route.path,
                keys: schemas::entries(arguments).map(|(key, _)| key.clone()).collect(),
            };
            self.described.push(described);
            function
        };
        FUNCTIONS.iter().map(derive).collect()
    }
}
