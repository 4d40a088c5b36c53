//! Freezes the leader, and reports the other nodes' suspicion levels (of their failure detectors) before, during and
//! after the freeze.

use tokio::time::Instant;
use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading},
    view::ClusterView,
};

use super::{line::ms_since, stage::Stage};

/// The suspicion level at which a follower considers its leader failed (`node/broker/src/replica/leader.rs`).
const SUSPICION_THRESHOLD: f64 = 8.0;

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let old = &stage.cast.target;
    let before = await_suspicion_levels(stage, "answers", false).await?;
    stage.freeze().await?;
    let frozen_at = Instant::now();
    let new = stage.await_other_leader().await?;
    let took_ms = ms_since(frozen_at);
    let meanwhile = await_suspicion_levels(stage, "is frozen", true).await?;
    stage.revive().await?;
    let after = await_suspicion_levels(stage, "answers again", false).await?;
    Ok(SceneFindings {
        summary: format!("{old} fell silent, and {new} took over within {took_ms:.0} ms."),
        rows: vec![before, meanwhile, after],
        ..SceneFindings::default()
    })
}

/// Waits until all other voters suspect the target (or trust it, if `is_suspected` is false). Returns their suspicion
/// levels.
async fn await_suspicion_levels(
    stage: &Stage,
    phase: &str,
    is_suspected: bool,
) -> anyhow::Result<ReadingRow> {
    let target = &stage.cast.target;
    let verb = if is_suspected { "suspect" } else { "trust" };
    let of_node = |view: &ClusterView, id: &str| {
        let peers = &view.node(id)?.live_status()?.peers;
        let phi = peers.iter().find(|peer| peer.id == *target)?.suspicion?;
        let reading = SceneReading::new(id, &format!("φ {:.1}", phi.abs()), &format!("{verb}s {target}"));
        ((phi >= SUSPICION_THRESHOLD) == is_suspected).then(|| reading.alarm_if(is_suspected))
    };
    let of_all = |view: &ClusterView| {
        stage
            .cast
            .other_voters()
            .iter()
            .map(|id| of_node(view, id))
            .collect()
    };
    let readings = stage
        .wait_for_view(&format!("the other nodes to {verb} {target}"), of_all)
        .await?;
    stage.add_step(&format!("The other nodes report that they {verb} {target}."), &[]);
    Ok(ReadingRow {
        title: format!("{target} {phase}"),
        readings,
    })
}
