//! The [`ClusterService`] that pages and server functions get. It refuses what the user's role does not permit.

use std::sync::Arc;

use axum::http::request::Parts;
use leptos::context::{provide_context, use_context};
use wiber_api::{
    role::UserRole,
    service::{
        ActionReport, ClusterService, HistoryPage, MemberChange, MembersReport, NodeAction, PublishReport,
        PublishRequest, ServiceError, ServiceFuture, StartReport,
    },
    view::ClusterView,
};
use wiber_protocol::status::{ClockFault, InjectedFault};

use super::require;
use crate::reach::Grant;

/// Gives the app `service`, restricted to the role of the current request. Also gives it the role of the user's token.
pub(in crate::http) fn provide_service(service: &Arc<dyn ClusterService>) {
    let extensions = use_context::<Parts>()
        .map(|parts| parts.extensions)
        .unwrap_or_default();
    if let Some(grant) = extensions.get::<Grant>() {
        provide_context(grant.role);
    }
    provide_context::<Arc<dyn ClusterService>>(Arc::new(Restricted {
        service: Arc::clone(service),
        role: extensions.get().copied().unwrap_or(UserRole::Look),
    }));
}

struct Restricted {
    service: Arc<dyn ClusterService>,
    role: UserRole,
}

impl Restricted {
    /// Makes the call if the user has the role `needed`.
    fn require<'a, T: 'a>(
        &self,
        needed: UserRole,
        call: impl FnOnce() -> ServiceFuture<'a, T>,
    ) -> ServiceFuture<'a, T> {
        match require(self.role, needed) {
            Ok(()) => call(),
            Err(denied) => Box::pin(async move { Err(ServiceError::Forbidden(denied.to_string())) }),
        }
    }
}

impl ClusterService for Restricted {
    fn view(&self) -> ClusterView {
        self.service.view()
    }

    fn start_cluster(&self) -> ServiceFuture<'_, StartReport> {
        self.require(UserRole::Operate, || self.service.start_cluster())
    }

    fn act(&self, node: String, action: NodeAction) -> ServiceFuture<'_, ActionReport> {
        self.require(UserRole::Operate, || self.service.act(node, action))
    }

    fn change_members(&self, change: MemberChange) -> ServiceFuture<'_, MembersReport> {
        self.require(UserRole::Operate, || self.service.change_members(change))
    }

    fn clock_fault(&self, node: String, fault: ClockFault) -> ServiceFuture<'_, InjectedFault> {
        self.require(UserRole::Operate, || self.service.clock_fault(node, fault))
    }

    fn publish(&self, convo: String, request: PublishRequest) -> ServiceFuture<'_, PublishReport> {
        self.require(UserRole::Publish, || self.service.publish(convo, request))
    }

    fn history(&self, convo: String, count: usize) -> ServiceFuture<'_, HistoryPage> {
        self.require(UserRole::Publish, || self.service.history(convo, count))
    }
}
