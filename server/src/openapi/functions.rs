//! Derives the server functions from the REST routes. A server function accepts the route's path variables, parameters
//! and body as one JSON object. It calls the route's own handler, so the function and the route always behave the same.

use axum::http::Method;
use schemars::SchemaGenerator;

use super::{Operation, Route, Routes, Section, schemas};

/// The information needed to serve a server function.
pub(crate) struct Function {
    pub(crate) path: String,
    pub(crate) method: Method,
    pub(crate) route: String,
    /// The names of all arguments.
    pub(crate) keys: Vec<String>,
}

impl<S> Routes<S> {
    /// Adds descriptions for the server functions that are derived from these routes, and returns the functions. The
    /// caller must register their handlers.
    pub(crate) fn derive_functions(&mut self) -> Vec<Function> {
        let mut generator = SchemaGenerator::default();
        let mut functions = Vec::new();
        for route in self.described.clone() {
            let Some(name) = &route.function else { continue };
            let described = Route {
                method: Method::POST,
                path: format!("/api/fn/{name}"),
                rest: Some((route.method.clone(), route.path.clone())),
                id: format!("fn_{name}"),
                tag: Section::Functions.tag(),
                section: Section::Functions,
                ..route.clone()
            };
            let operation = Operation::build(&described, &mut generator);
            let arguments = &operation["requestBody"]["content"]["application/json"]["schema"]["properties"];
            functions.push(Function {
                path: described.path.clone(),
                method: route.method,
                route: route.path,
                keys: schemas::entries(arguments).map(|(key, _)| key.clone()).collect(),
            });
            self.described.push(described);
        }
        functions
    }
}
