//! Freezes the leader, and reports the other nodes' suspicion levels (of their failure detectors) before, during and
//! after the freeze.

use std::{pin::pin, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneReading, SuspicionSample},
    stage::SUSPICION_THRESHOLD,
    view::ClusterView,
};

use super::{line::ms_since, stage::Stage};

/// φ rises to its threshold between two reports of a node, so the scene asks for it at this interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// Once this many rounds of samples are kept, every other one is dropped, and the interval doubles.
const MAX_ROUNDS: usize = 64;

pub(super) async fn play(stage: &Stage) -> anyhow::Result<SceneFindings> {
    let old = &stage.cast.target;
    let before = await_suspicion_levels(stage, "answers", false).await?;
    let why = "Each node measures how regularly it hears from the others. Its suspicion φ grows with every silence.";
    stage
        .tell_now(format!("{old} leads, and the other nodes trust it."), why)
        .await;
    stage.freeze().await?;
    let frozen_at = Instant::now();
    let (new, suspicions) = sample_until_elected(stage).await?;
    let took_ms = ms_since(frozen_at);
    let meanwhile = await_suspicion_levels(stage, "is frozen", true).await?;
    stage.revive().await?;
    let after = await_suspicion_levels(stage, "answers again", false).await?;
    let summary = format!("{old} fell silent, and {new} took over within {took_ms:.0} ms.");
    let why = "Silence does not tell a dead node from a slow one. A wrong suspicion costs an election, but no stored message.";
    stage.tell_now(summary.clone(), why).await;
    Ok(SceneFindings {
        summary,
        rows: vec![before, meanwhile, after],
        suspicions,
        ..SceneFindings::default()
    })
}

/// Waits for a new leader. Returns its name, and the suspicions until then.
async fn sample_until_elected(stage: &Stage) -> anyhow::Result<(String, Vec<SuspicionSample>)> {
    let (voters, mut elected) = (stage.cast.other_voters(), pin!(stage.await_other_leader()));
    let (mut rounds, mut interval) = (Vec::new(), SAMPLE_INTERVAL);
    let mut is_suspected = false;
    let sample = || join_all(voters.iter().map(|node| stage.suspicion_of_target(node)));
    let leader = loop {
        let round = sample().await;
        let mut suspicions = round.iter().flatten();
        if !is_suspected && let Some(first) = suspicions.find(|sample| sample.phi >= SUSPICION_THRESHOLD) {
            is_suspected = true;
            let step = format!(
                "{} suspects {}: φ has passed its threshold.",
                first.node, first.peer
            );
            stage.add_step(&step, &[]);
        }
        rounds.push(round);
        if rounds.len() == MAX_ROUNDS {
            (rounds, interval) = (rounds.into_iter().step_by(2).collect(), 2 * interval);
        }
        tokio::select! {
            biased;
            leader = &mut elected => break leader?,
            () = sleep(interval) => {}
        }
    };
    rounds.push(sample().await);
    let mut samples: Vec<_> = rounds.into_iter().flatten().flatten().collect();
    samples.sort_by_key(|sample| sample.at_us);
    Ok((leader, samples))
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
    stage.add_step(
        &format!("While {target} {phase}, the other nodes {verb} it."),
        &[],
    );
    Ok(ReadingRow {
        title: format!("{target} {phase}"),
        readings,
    })
}
