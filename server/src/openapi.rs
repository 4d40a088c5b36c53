//! The description of the HTTP API in OpenAPI 3.1, and the reference page that is made from it.
//!
//! [`Routes::add`] registers a handler and describes it in one step, so no route lacks a description. The parameters, the
//! body and the answer follow from the types in the handler's signature ([`Describe`]). The comments on the fields of
//! these types are the texts that users read.

mod dashboard;
mod document;
mod functions;
mod operation;
mod reference;
mod routes;
pub(crate) mod schemas;
mod security;
mod serve;

pub(crate) use self::{
    functions::{Function, function_route},
    operation::{Describe, Operation},
    routes::{Route, Routes, Section},
    security::Security,
    serve::with_description,
};
