//! The description of the HTTP API in OpenAPI 3.1, and the reference page that is made from it.
//!
//! [`Routes`] registers a handler with its role and its description, so no route lacks either. The parameters, the
//! body and the answer follow from the types in the handler's signature ([`Describe`]). The comments on the fields of
//! these types are the texts that users read.

mod dashboard;
mod document;
mod functions;
mod operation;
mod reference;
mod routes;
pub(crate) mod schemas;
mod section;
mod security;
mod serve;

pub(crate) use self::{
    functions::Function,
    operation::{Describe, Operation, Route},
    routes::Routes,
    section::Section,
    security::Security,
    serve::with_description,
};
