//! Injects and heals faults. Each node stores its own faults and reports them in its status, so a restarted gateway
//! still sees them. The exception is freezing: the gateway suspends the process itself.

mod admin;
mod player;

use futures_util::{StreamExt as _, future::join_all};
use wiber_api::{
    injected,
    service::{NodeAction, ServiceError},
    view::NodeView,
};
use wiber_protocol::status::{ClockFault, Fault, FaultKind};

use crate::{cluster::Cluster, own_cluster::OwnCluster, supervisor::Supervisor};

pub(crate) use self::{admin::inject, player::ScenarioPlayer};

/// Access to the faults of all nodes.
#[derive(Clone)]
pub(crate) struct Faults {
    pub(crate) cluster: Cluster,
    pub(crate) supervisor: Supervisor,
}

impl Faults {
    /// Allows fault injection on the nodes of this machine, including nodes that start later.
    pub(crate) async fn allow(&self, key: &str) -> Result<(), ServiceError> {
        self.supervisor.allow_faults();
        for node in self
            .cluster
            .view()
            .nodes
            .iter()
            .filter(|node| node.process.is_running())
        {
            let index = self.supervisor.index_of(&node.id)?;
            if self.supervisor.is_local(index) {
                admin::allow(&self.supervisor.spec(index), key).await?;
            }
        }
        Ok(())
    }

    /// Injects, changes or heals one fault.
    pub(crate) async fn set(&self, fault: &Fault) -> Result<(), ServiceError> {
        let id = &fault.node;
        let spec = self.supervisor.running_spec(id)?;
        let view = self.cluster.view();
        // Before injecting a fault, check that the node belongs to this cluster. Healing is allowed even if the node
        // has moved to another cluster.
        if *fault != fault.healed() {
            OwnCluster::from_view(&view).check(&spec)?;
        }
        let node = view.node(id).cloned().unwrap_or_default();
        match fault.kind {
            FaultKind::Freeze if fault.amount == 0 => {
                self.supervisor.act(node.id, NodeAction::Resume).await.map(drop)
            }
            FaultKind::Freeze if !injected::accepts_faults(&node) => Err(admin::not_allowed(id)),
            FaultKind::Freeze => self.supervisor.act(node.id, NodeAction::Freeze).await.map(drop),
            _ if node.frozen => Err(ServiceError::WrongState(format!(
                "{id} is frozen: resume it first."
            ))),
            FaultKind::Clock => {
                let clock = ClockFault {
                    skew_ms: Some(fault.amount.into()),
                    drift_ppm: Some(0.0),
                };
                inject(&spec, &clock).await.map(drop)
            }
            _ => admin::set(&spec, fault).await,
        }
    }

    /// Injects or heals all `faults`, and returns the errors. Resumes frozen nodes first and freezes nodes last,
    /// because a frozen node cannot answer the other requests.
    async fn set_all(&self, faults: &[Fault]) -> Vec<ServiceError> {
        let step_of = |fault: &Fault| match (fault.kind, fault.amount) {
            (FaultKind::Freeze, 0) => 0,
            (FaultKind::Freeze, _) => 2,
            _ => 1,
        };
        let mut errors = Vec::new();
        for step in 0..3 {
            let requests: Vec<_> = faults
                .iter()
                .filter(|fault| step_of(fault) == step)
                .map(|fault| self.set(fault))
                .collect();
            // Limit the concurrent requests, because an admin port accepts only a few connections.
            let results: Vec<_> = futures_util::stream::iter(requests).buffered(16).collect().await;
            errors.extend(results.into_iter().filter_map(Result::err));
        }
        errors
    }

    /// Heals `faults`, and returns an error message for each failure. Skips nodes whose process has ended, because
    /// their faults ended with it.
    pub(crate) async fn heal(&self, faults: &[Fault]) -> Vec<String> {
        let mut healed: Vec<_> = faults.iter().map(Fault::healed).collect();
        healed.retain(|fault| self.supervisor.running_spec(&fault.node).is_ok());
        let mut problems: Vec<_> = self
            .set_all(&healed)
            .await
            .iter()
            .map(ToString::to_string)
            .collect();
        problems.dedup();
        problems
    }

    /// Heals every fault of every node. Returns an error message for each node whose healing failed.
    async fn heal_all(&self) -> Vec<String> {
        let nodes = self.cluster.view().nodes;
        let results = join_all(nodes.iter().map(|node| self.heal_node(node))).await;
        results
            .into_iter()
            .filter_map(Result::err)
            .map(|error| error.to_string())
            .collect()
    }

    async fn heal_node(&self, node: &NodeView) -> Result<(), ServiceError> {
        let index = self.supervisor.index_of(&node.id)?;
        // Skip a node that seems to be down. The exception is a remote node that accepts faults: it could be merely
        // unreachable, with its faults still active.
        if !node.process.is_running() && (self.supervisor.is_local(index) || !injected::accepts_faults(node))
        {
            return Ok(());
        }
        if node.frozen {
            self.supervisor.act(node.id.clone(), NodeAction::Resume).await?;
        }
        let spec = self.supervisor.spec(index);
        match &node.status {
            Some(status) if status.faults.is_some() => admin::heal(&spec).await,
            Some(_) => Ok(()),
            // The node was already frozen when this gateway started, so it has sent no status. The gateway therefore
            // cannot tell whether the node accepts faults. Try to heal it anyway. A refusal means that the node has no
            // faults.
            None => match admin::heal(&spec).await {
                Err(error) if error == admin::not_allowed(&node.id) => Ok(()),
                result => result,
            },
        }
    }
}
