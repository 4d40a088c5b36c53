//! The operations on the cluster, such as starting a node or publishing a message. The REST routes and the server
//! functions share them, so that both behave in the same way.
//!
//! The result types serialise to the JSON of the REST API.

mod error;
mod messages;
mod nodes;

use std::pin::Pin;

pub use wiber_protocol::line::Consistency;
use wiber_protocol::status::{ClockFault, InjectedFault};

pub use self::{
    error::ServiceError,
    messages::{HISTORY_LIMIT, HistoryPage, MessageView, PublishReport, PublishRequest},
    nodes::{
        ActionDone, ActionReport, MemberChange, MembersReport, NodeAction, StartError, StartReport,
        StartStatus,
    },
};
use crate::view::ClusterView;

pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ServiceError>> + Send + 'a>>;

/// The operations that the gateway can perform on the cluster. Server functions get the gateway's implementation
/// from the Leptos context, as `Arc<dyn ClusterService>`.
pub trait ClusterService: Send + Sync + 'static {
    /// Returns the current view of the cluster. The server renders the page from this view.
    fn view(&self) -> ClusterView;
    fn start_cluster(&self) -> ServiceFuture<'_, StartReport>;
    fn act(&self, node: String, action: NodeAction) -> ServiceFuture<'_, ActionReport>;
    /// Adds, removes or replaces a member. Returns only when the change is complete, so the call waits while a new
    /// member copies the log.
    fn change_members(&self, change: MemberChange) -> ServiceFuture<'_, MembersReport>;
    /// Injects a clock fault into a node. Returns the fault that is now in effect.
    fn clock_fault(&self, node: String, fault: ClockFault) -> ServiceFuture<'_, InjectedFault>;
    fn publish(&self, convo: String, request: PublishRequest) -> ServiceFuture<'_, PublishReport>;
    /// Returns the last `count` records of a conversation, oldest first.
    fn history(&self, convo: String, count: usize) -> ServiceFuture<'_, HistoryPage>;
}
