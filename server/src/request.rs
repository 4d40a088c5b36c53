//! The code that the HTTP routes ([`crate::http`]) and the WebSocket routes ([`crate::ws`]) share: the state of their
//! handlers, the parameters of a request, and the error answers.

pub(crate) mod conversations;
mod error;
mod error_kind;
mod extract;
mod params;
pub(crate) mod settings;

use std::{path::PathBuf, sync::Arc};

use axum::extract::FromRef;
use leptos::config::LeptosOptions;

use wiber_app::PageFiles;
use wiber_protocol::chat::calls::{Call, ForBackend};

use crate::{cluster::Cluster, faults::ScenarioPlayer, messages::Messages, supervisor::Supervisor};

pub(crate) use self::{
    error::{ApiError, batch_error, memory_error, publish_error, topic_error},
    error_kind::{ErrorCode, ErrorKind},
    extract::{Arguments, PathOf, QueryOf, require_utf8},
    params::{FromParams, NoParams, Params, TextRule, from_params},
};

/// The path of a call's route, without the call's name.
pub(crate) const CALLS_PATH: &str = "/api/chat/";

/// Returns the call that a route's path names.
pub(crate) fn call_at(path: &str) -> Option<(&'static Call, ForBackend)> {
    let name = path.strip_prefix(CALLS_PATH)?;
    Call::of_backend().find(|(call, _)| call.name == name)
}

/// A response extension for the audit log. The handler sets it to true if the request certainly changed nothing.
#[derive(Clone, Copy)]
pub(crate) struct IsRoutine(pub(crate) bool);

/// The state that the handlers of all routes share.
#[derive(Clone)]
pub(crate) struct GatewayState {
    /// The commit that the gateway was built from.
    pub(crate) commit: &'static str,

    pub(crate) cluster: Cluster,
    pub(crate) recordings: crate::recording::Recordings,
    pub(crate) supervisor: Supervisor,
    pub(crate) messages: Messages,
    /// `None` without `--app-port`.
    pub(crate) app_figures: Option<Arc<crate::app_figures::AppFigures>>,
    pub(crate) presence: crate::people::PresenceLookup,
    pub(crate) trends: crate::trends::Trends,
    pub(crate) sample: Arc<crate::sample::Sample>,
    pub(crate) notices: Arc<crate::notices::Notices>,
    pub(crate) goals: Arc<crate::goals::Goals>,
    pub(crate) player: Arc<ScenarioPlayer>,
    pub(crate) data_root: PathBuf,
    pub(crate) leptos: LeptosOptions,
    pub(crate) page_files: Arc<PageFiles>,
}

impl FromRef<GatewayState> for LeptosOptions {
    fn from_ref(gateway: &GatewayState) -> Self {
        gateway.leptos.clone()
    }
}
