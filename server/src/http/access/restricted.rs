//! The [`ClusterService`] for pages and server functions. It refuses each call that the user's role does not permit.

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
use wiber_telemetry::audit::Outcome;

use super::require_role;
use crate::{
    faults, http::audit::PageWriter, members, messages::PublishFailure, own_cluster::OwnCluster,
    reach::Grant, request::GatewayState,
};

/// Puts a `ClusterService` into the Leptos context, restricted to the role of the current request. If the request has a
/// token, also puts the token's role into the context.
pub(in crate::http) fn provide_service(gateway: &GatewayState) {
    let extensions = use_context::<Parts>().map_or_default(|parts| parts.extensions);
    if let Some(grant) = extensions.get::<Grant>() {
        provide_context(grant.role);
    }
    provide_context::<Arc<dyn ClusterService>>(Arc::new(RestrictedService {
        gateway: gateway.clone(),
        role: extensions.get().copied().unwrap_or(UserRole::Look),
        writer: extensions.get().cloned(),
    }));
}

struct RestrictedService {
    gateway: GatewayState,
    role: UserRole,
    writer: Option<PageWriter>,
}

impl RestrictedService {
    /// Runs `call` if the user has the role `needed`.
    fn require<'a, T>(
        &self,
        needed: UserRole,
        call: impl Future<Output = Result<T, ServiceError>> + Send + 'a,
    ) -> ServiceFuture<'a, T> {
        match require_role(self.role, needed) {
            Ok(()) => Box::pin(call),
            Err(denied) => Box::pin(async move { Err(ServiceError::Forbidden(denied.to_string())) }),
        }
    }
}

impl ClusterService for RestrictedService {
    fn view(&self) -> ClusterView {
        self.gateway.cluster.view()
    }

    fn start_cluster(&self) -> ServiceFuture<'_, StartReport> {
        self.require(UserRole::Operate, async {
            Ok(self.gateway.supervisor.start_all().await)
        })
    }

    fn act(&self, node: String, action: NodeAction) -> ServiceFuture<'_, ActionReport> {
        self.require(UserRole::Operate, self.gateway.supervisor.act(node, action))
    }

    fn change_members(&self, change: MemberChange) -> ServiceFuture<'_, MembersReport> {
        self.require(UserRole::Operate, async move {
            members::change(&self.gateway.cluster, &self.gateway.supervisor, &change).await
        })
    }

    fn clock_fault(&self, node: String, fault: ClockFault) -> ServiceFuture<'_, InjectedFault> {
        self.require(UserRole::Operate, async move {
            let spec = self.gateway.supervisor.running_spec(&node)?;
            OwnCluster::from_view(&self.gateway.cluster.view()).check(&spec)?;
            faults::inject(&spec, &fault).await
        })
    }

    fn publish(&self, convo: String, request: PublishRequest) -> ServiceFuture<'_, PublishReport> {
        self.require(UserRole::Publish, async move {
            let name = request.sender.as_deref().map(str::trim);
            let name = name.filter(|name| request.exact && !name.is_empty());
            let line =
                (self.writer.as_ref().zip(name)).map(|(writer, name)| writer.begin(self.role, &convo, name));
            let published = self.gateway.messages.publish(&convo, request).await;
            if let Some(line) = line {
                line.end(match &published {
                    Ok(_) => Outcome::Done(None),
                    Err(PublishFailure::OutcomeUnknown { .. }) => Outcome::Unknown,
                    Err(PublishFailure::Rejected(error)) => Outcome::refused(error.http_status()),
                });
            }
            Ok(published?)
        })
    }

    fn history(&self, convo: String, count: usize) -> ServiceFuture<'_, HistoryPage> {
        self.require(UserRole::Publish, async move {
            self.gateway.messages.history(&convo, count).await
        })
    }
}
