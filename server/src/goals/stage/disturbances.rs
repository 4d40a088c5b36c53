//! Cuts, delays, kills and freezes the scene's target, and undoes that. Each disturbance adds a step and an act.

use anyhow::ensure;
use wiber_api::{
    goals::SceneNodes,
    service::{NodeAction, ServiceError},
    words::{NBSP, join_with_and},
};
use wiber_protocol::status::{Fault, FaultKind};

use super::Stage;
use crate::trace::{Act, Effect};

impl Stage {
    /// Injects `faults`. Returns the time and the effect for the act that tells of them.
    async fn inject(&self, faults: Vec<Fault>) -> anyhow::Result<(i64, Effect)> {
        let at_us = self.timestamp_us().await;
        for fault in faults {
            fault.clone().apply_to(&mut self.changes.lock().faults);
            self.faults.set(&fault).await?;
        }
        Ok((at_us, Effect::Links(self.changes.lock().faults.clone())))
    }

    /// Cuts all links between the target and the other voters.
    pub(in crate::goals) async fn cut_off(&self) -> anyhow::Result<()> {
        let target = self.cast.target.as_str();
        let others = self.cast.other_voters();
        let links = others
            .iter()
            .flat_map(|other| [(target, *other), (*other, target)]);
        let cuts = links
            .map(|(from, to)| Fault::new(FaultKind::Cut, from, Some(to), 1))
            .collect();
        let (at_us, effect) = self.inject(cuts).await?;
        let others = join_with_and(&others);
        self.add_step(&format!("Cut {target} off from {others}."), &[]);
        let why =
            "No node is told. Clients still reach every node, and the other nodes are still a majority.";
        self.tell(Act::new(at_us, format!("{target} is cut off from {others}."), why).with_effect(effect));
        Ok(())
    }

    /// Delays the link from the target to the leader.
    pub(in crate::goals) async fn delay(&self, delay_ms: i32) -> anyhow::Result<()> {
        let SceneNodes { target, leader, .. } = &self.cast;
        let fault = Fault::new(FaultKind::Delay, target, Some(leader), delay_ms);
        let (at_us, effect) = self.inject(vec![fault]).await?;
        let link = format!("link from {target} to {leader}");
        self.add_step(&format!("Delayed the {link} by {delay_ms} ms."), &[]);
        let sentence = format!("The {link} is delayed by {delay_ms}{NBSP}ms.");
        let why = "The link loses nothing, but everything on it arrives late.";
        self.tell(Act::new(at_us, sentence, why).with_effect(effect));
        Ok(())
    }

    /// Heals the scene's own faults.
    pub(in crate::goals) async fn heal(&self) -> anyhow::Result<()> {
        let faults = self.changes.lock().faults.clone();
        if faults.is_empty() {
            return Ok(());
        }
        let target = &self.cast.target;
        let at_us = self.timestamp_us().await;
        let problems = self.faults.heal(&faults).await;
        ensure!(problems.is_empty(), problems.join(" "));
        self.changes.lock().faults.clear();
        self.add_step(&format!("Healed the links of {target}."), &[]);
        let sentence = format!("The links of {target} are healed.");
        let act = if faults.iter().any(|fault| fault.kind == FaultKind::Cut) {
            let why = "The leader has kept trying to reach this node. Now its entries get through.";
            Act::new(at_us, sentence, why).showing_replication()
        } else {
            Act::new(
                at_us,
                sentence,
                "The log keeps the order in which the messages reached the leader.",
            )
        };
        self.tell(act.with_effect(Effect::Links(faults.iter().map(Fault::healed).collect())));
        Ok(())
    }

    pub(in crate::goals) async fn kill(&self) -> anyhow::Result<()> {
        // A killed process takes its unsent trace events with it, and the replay needs them.
        self.await_report_of_target().await?;
        let target = &self.cast.target;
        self.changes.lock().revival = Some(NodeAction::Start);
        let at_us = self.act(NodeAction::Kill, "was killed with SIGKILL").await?;
        let why = "Its memory is gone. Its disk keeps the log and the vote.";
        let act = Act::new(at_us, format!("{target} is killed."), why);
        self.tell(act.with_effect(Effect::Killed(target.clone())));
        Ok(())
    }

    pub(in crate::goals) async fn freeze(&self) -> anyhow::Result<()> {
        let target = &self.cast.target;
        self.changes.lock().revival = Some(NodeAction::Resume);
        let done = "was frozen with SIGSTOP. Its connections stay open";
        let at_us = self.act(NodeAction::Freeze, done).await?;
        let why = "Its connections stay open, so only its silence tells the others.";
        let act = Act::new(at_us, format!("{target} is frozen."), why);
        self.tell(act.with_effect(Effect::Frozen(target.clone())));
        Ok(())
    }

    /// Starts or resumes the target, if the scene has killed or frozen it. Returns the time of that act.
    pub(in crate::goals) async fn revive(&self) -> anyhow::Result<Option<i64>> {
        let Some(action) = self.changes.lock().revival else {
            return Ok(None);
        };
        let at_us = match self.act(action, "runs again").await {
            Ok(at_us) => Some(at_us),
            // Somebody else has acted on the node meanwhile.
            Err(ServiceError::WrongState(_)) => None,
            Err(error) => return Err(error.into()),
        };
        self.changes.lock().revival = None;
        let target = self.cast.target.clone();
        if let Some(at_us) = at_us {
            self.tell(if action == NodeAction::Start {
                let why = "It reads its log and its vote from its disk, and waits for a leader.";
                Act::new(at_us, format!("{target} starts again."), why).with_effect(Effect::Started(target))
            } else {
                let why =
                    "It has noticed nothing. It believes that it leads, until it hears of a newer term.";
                Act::new(at_us, format!("{target} runs again."), why).with_effect(Effect::Resumed(target))
            });
        }
        Ok(at_us)
    }

    /// Acts on the target's process. Returns the time for the act that tells of it.
    async fn act(&self, action: NodeAction, done: &str) -> Result<i64, ServiceError> {
        let target = &self.cast.target;
        let at_us = self.timestamp_us().await;
        self.faults.supervisor.act(target.clone(), action).await?;
        self.add_step(&format!("{target} {done}."), &[]);
        Ok(at_us)
    }
}
