//! The scripts of the lessons. Each lesson runs twice with the same faults: once with correct nodes, and once with a
//! deliberate bug. Each script asserts what its captions claim. The script's client retries a request only if it got no
//! `OK`.

use std::pin::Pin;

use anyhow::{Result, ensure};
use wiber_state::mutant::{Mutant, set_active_mutant};

use crate::{
    client::{
        Answer,
        Harm::{Missing, Stale, Twice},
        Request::{Publish, Read},
    },
    stage::Stage,
};

type ScriptFuture<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

pub(crate) struct Script {
    /// The prefix of the lesson's file names.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) rule: &'static str,
    /// The bug that the broken run turns on, and a description of how the nodes behave with it.
    pub(crate) bug: Option<(Mutant, &'static str)>,
    pub(crate) nodes: u16,
    /// Plays the steps after [`play_opening`]. The second argument is true if the lesson's deliberate bug is turned on.
    pub(crate) play: fn(&mut Stage, bool) -> ScriptFuture<'_>,
}

pub(crate) const SCRIPTS: [Script; 6] = [
    Script {
        name: "majority",
        title: "Wait for a majority",
        rule: "The leader answers OK only when a majority of the nodes has stored the message.",
        bug: Some((
            Mutant::AckBeforeQuorum,
            "The leader answers OK as soon as it has sent the message to its followers.",
        )),
        nodes: 3,
        play: |stage, is_broken| Box::pin(play_majority_lesson(stage, is_broken)),
    },
    Script {
        name: "flush",
        title: "Wait for the disk",
        rule: "A node confirms a message only after it has flushed the message to its disk.",
        bug: Some((
            Mutant::NoFsyncBeforeAck,
            "The nodes confirm a message that is only in their memory.",
        )),
        nodes: 3,
        play: |stage, is_broken| Box::pin(play_flush_lesson(stage, is_broken)),
    },
    Script {
        name: "vote",
        title: "Remember your vote",
        rule: "A node flushes its vote to its disk before it answers, so that it remembers the vote after a restart.",
        bug: Some((
            Mutant::VoteNotSynced,
            "The nodes keep their votes only in memory.",
        )),
        nodes: 3,
        play: |stage, is_broken| Box::pin(play_vote_lesson(stage, is_broken)),
    },
    Script {
        name: "read",
        title: "Ask before you read",
        rule: "Before a leader answers a read, it asks a majority whether it still leads.",
        bug: Some((
            Mutant::LeaderReadsAlone,
            "A leader answers a read from its own log, without asking any other node.",
        )),
        nodes: 3,
        play: |stage, is_broken| Box::pin(play_read_lesson(stage, is_broken)),
    },
    Script {
        name: "dedup",
        title: "Recognise a retry",
        rule: "The nodes remember the id of each message, and skip a repeat of that id.",
        bug: Some((Mutant::DedupOff, "The nodes ignore ids, and store every copy.")),
        nodes: 3,
        play: |stage, is_broken| Box::pin(play_dedup_lesson(stage, is_broken)),
    },
    Script {
        name: "partition",
        title: "Two against three",
        rule: "Only the side with a majority commits, and its entries replace those of the minority.",
        bug: None,
        nodes: 5,
        play: |stage, _| Box::pin(play_partition_lesson(stage)),
    },
];

/// Plays the first step of every lesson, in which no guarantee is broken yet.
pub(crate) async fn play_opening(stage: &mut Stage) -> Result<()> {
    let [leader] = stage.nodes_leader_first()?;
    stage.publish_acknowledged(leader, "order-1").await?;
    stage.add_step(format!(
        "{leader} leads, and every node has the client’s first message, order-1, on its disk."
    ))
}

async fn play_majority_lesson(stage: &mut Stage, is_broken: bool) -> Result<()> {
    let [old, second, third] = stage.nodes_leader_first()?;
    stage.isolate(&[old]);
    stage.wait(20).await?;
    stage.add_step(format!("The network cuts {old} off from {second} and {third}."))?;

    stage.send(old, Publish("order-2"))?;
    stage.wait(70).await?;
    ensure!(stage.client.has_ok("order-2") == is_broken);
    stage.add_step(if is_broken {
        format!("The client publishes order-2, and {old} answers OK although no other node has it.")
    } else {
        format!("The client publishes order-2, and {old} does not answer because no other node has it.")
    })?;

    // Turn the deliberate bug off before the next election: with some timings, it would trip an assertion of the Raft
    // engine in the next leader.
    set_active_mutant(None);
    stage.power_off(&[old]).await?;
    stage.add_step(format!("{old} fails, and with it the only copy of order-2."))?;

    let [new, other] = stage.elect([second, third]).await?;
    stage.catch_up(new, &[other]).await?;
    stage.add_step(format!(
        "{second} and {third} elect {new}, which has never seen order-2 and commits another entry in its place."
    ))?;

    if is_broken {
        let ending = "order-2 is lost despite its OK: a read returns only order-1, and the new leader's log has no place for the old copy.";
        return stage
            .read_and_conclude(new, Some(Missing("order-2")), ending)
            .await;
    }
    stage.publish_acknowledged(new, "order-2").await?;
    stage.add_step(format!(
        "The client got no OK, so it sends order-2 again, and {new} answers once {other} has it too."
    ))?;
    stage
        .read_and_conclude(new, None, "Nothing is lost: a read returns both messages.")
        .await
}

async fn play_flush_lesson(stage: &mut Stage, is_broken: bool) -> Result<()> {
    let all @ [leader, _, _] = stage.nodes_leader_first()?;
    stage.publish_acknowledged(leader, "order-2").await?;
    stage.add_step(if is_broken {
        "The client publishes order-2, and gets an OK while the nodes have it only in memory."
    } else {
        "The client publishes order-2, and gets an OK after a majority has flushed it to disk."
    })?;

    stage.power_off(&all).await?;
    stage.add_step("The power fails on all three machines, and only their disks keep anything.")?;

    stage.power_on(&all).await?;
    let [new, others @ ..] = stage.elect(all).await?;
    stage.catch_up(new, &others).await?;
    stage.add_step(format!(
        "The nodes start again from their disks, and elect {new}."
    ))?;

    if is_broken {
        let ending = "order-2 is lost: the client got an OK for it, but no disk has it, and a read returns only order-1.";
        return stage
            .read_and_conclude(new, Some(Missing("order-2")), ending)
            .await;
    }
    stage
        .read_and_conclude(new, None, "Nothing is lost: a read returns both messages.")
        .await
}

async fn play_vote_lesson(stage: &mut Stage, is_broken: bool) -> Result<()> {
    let [old, second, third] = stage.nodes_leader_first()?;
    stage.isolate(&[old]);
    stage.wait(20).await?;
    stage.add_step(format!("The network cuts {old} off from {second} and {third}."))?;

    let [new, voter] = stage.elect([second, third]).await?;
    let (earlier, term) = (stage.status(old).term, stage.status(new).term);
    // Cut all links while the new leader's first entry is still in flight, because that entry would tell the voter
    // about the new term.
    stage.cut(|_, _| true);
    stage.wait_for_commit_propagation().await?;
    stage.add_step(format!("{voter} votes for {new} in term {term}, and so promises to refuse {old}, the leader of term {earlier}. Then {new} is cut off too."))?;

    stage.power_off(&[voter]).await?;
    stage.add_step(format!(
        "{voter} loses power before it has any entry of term {term}."
    ))?;

    stage.power_on(&[voter]).await?;
    ensure!(stage.status(voter).term == if is_broken { earlier } else { term });
    stage.add_step(if is_broken {
        format!("{voter} starts again in term {earlier}, because it has forgotten its vote.")
    } else {
        format!("{voter} starts again in term {term}, because its vote is on its disk.")
    })?;

    stage.isolate(&[new]);
    if !is_broken {
        stage
            .wait_until("the old leader steps down", |stage| {
                stage.status(old).term >= term
            })
            .await?;
        stage.add_step(format!(
            "{old} reaches {voter} again, is refused, and steps down."
        ))?;
        let [leader, follower] = stage.elect([old, voter]).await?;
        stage.catch_up(leader, &[follower]).await?;
        stage.publish_acknowledged(leader, "order-2").await?;
        let latest = stage.status(leader).term;
        stage.add_step(format!(
            "The two elect {leader} for term {latest}, and the client gets an OK for order-2."
        ))?;
        stage.isolate(&[]);
        stage.power_off(&[old]).await?;
        stage
            .wait_until("the voter leads", |stage| stage.leads(voter))
            .await?;
        stage.catch_up(voter, &[new]).await?;
        stage.add_step(format!(
            "{old} fails and {new} is back, but term {term} is over, so {new} copies order-2 from {voter}."
        ))?;
        return stage
            .read_and_conclude(new, None, "Nothing is lost: a read returns both messages.")
            .await;
    }
    stage
        .wait_until("the voter answers the old leader", |stage| {
            stage
                .status(old)
                .peers
                .iter()
                .any(|peer| peer.last_ack_ms.is_some_and(|ms| ms < 100))
        })
        .await?;
    stage.wait_for_commit_propagation().await?;
    stage.send_and_wait(old, Publish("order-2")).await?;
    ensure!(stage.client.has_ok("order-2") && stage.status(old).term == earlier && stage.leads(new));
    stage.add_step(format!("{old} reaches {voter} again, which follows it against its promise, so the client gets an OK for order-2."))?;

    // Isolate the old leader so that the voter does not learn of the commit. Otherwise the voter would refuse to
    // discard the entry.
    stage.isolate(&[old]);
    stage.power_off(&[old]).await?;
    stage.catch_up(new, &[voter]).await?;
    stage.add_step(format!(
        "{old} fails and {new} is back, and as the leader of the later term it overwrites order-2 on {voter}."
    ))?;
    let ending = "order-2 is lost despite its OK: a read returns only order-1, and the new leader's log has no place for the old copy.";
    stage
        .read_and_conclude(new, Some(Missing("order-2")), ending)
        .await
}

async fn play_read_lesson(stage: &mut Stage, is_broken: bool) -> Result<()> {
    let [old, second, third] = stage.nodes_leader_first()?;
    stage.isolate(&[old]);
    stage.wait(20).await?;
    stage.add_step(format!(
        "The network cuts {old} off from {second} and {third}, but the client still reaches all three."
    ))?;

    let [new, other] = stage.elect([second, third]).await?;
    stage.catch_up(new, &[other]).await?;
    ensure!(stage.leads(old));
    stage.add_step(format!(
        "{second} and {third} elect {new}, while {old} still believes that it leads."
    ))?;

    stage.publish_acknowledged(new, "order-2").await?;
    stage.add_step(format!(
        "The client publishes order-2 to {new}, and gets an OK because a majority has it."
    ))?;

    if is_broken {
        let ending = format!(
            "The read is stale: {old} answers alone and leaves out order-2, for which the client already has an OK."
        );
        return stage.read_and_conclude(old, Some(Stale("order-2")), ending).await;
    }
    ensure!(matches!(stage.send_and_wait(old, Read).await?, Answer::Error(_)));
    stage.add_step(format!(
        "The client reads from {old}, which reaches no majority and so refuses the read."
    ))?;
    stage
        .read_and_conclude(
            new,
            None,
            format!("No read is stale: the client asks {new} instead, and gets both messages."),
        )
        .await
}

async fn play_dedup_lesson(stage: &mut Stage, is_broken: bool) -> Result<()> {
    let [old, second, third] = stage.nodes_leader_first()?;
    let before = stage.status(old).last_log_index;
    stage.send(old, Publish("order-2"))?;
    stage
        .wait_until("the followers store the message", |stage| {
            [second, third]
                .iter()
                .all(|node| stage.status(*node).flushed_index > before)
        })
        .await?;
    stage.add_step(format!("The client publishes order-2, the followers store it, and their confirmations are on the way to {old}."))?;

    stage.power_off(&[old]).await?;
    ensure!(stage.client.last_answer() == Some(&Answer::Disconnected));
    stage.add_step(format!(
        "{old} fails before it answers, so the client cannot know whether order-2 is stored."
    ))?;

    let [new, other] = stage.elect([second, third]).await?;
    stage.catch_up(new, &[other]).await?;
    stage.add_step(format!(
        "{second} and {third} elect {new}, which has order-2 and commits it."
    ))?;

    stage.publish_acknowledged(new, "order-2").await?;
    if is_broken {
        stage.add_step(
            "The client sends order-2 again with the same id, and the nodes store it as a new message.",
        )?;
        let ending = "order-2 is doubled: the client placed it once, but a read returns it twice.";
        return stage.read_and_conclude(new, Some(Twice("order-2")), ending).await;
    }
    stage.add_step(
        "The client sends order-2 again with the same id, and the nodes recognise the id and skip the copy.",
    )?;
    stage
        .read_and_conclude(new, None, "Nothing is doubled: a read returns each message once.")
        .await
}

async fn play_partition_lesson(stage: &mut Stage) -> Result<()> {
    let [old, follower, third, fourth, fifth] = stage.nodes_leader_first()?;
    stage.isolate(&[old, follower]);
    stage.wait(20).await?;
    stage.add_step(format!("The network splits, with {old} and {follower} on one side and {third}, {fourth} and {fifth} on the other."))?;

    let before = stage.status(follower).flushed_index;
    for message in ["order-2", "order-3"] {
        stage.send(old, Publish(message))?;
        stage.wait(50).await?;
    }
    ensure!(stage.status(follower).flushed_index == before + 2);
    stage.add_step(format!("{old} and {follower} store order-2 and order-3, but two of five are no majority, so the client gets no OK."))?;

    let [new, others @ ..] = stage.elect([third, fourth, fifth]).await?;
    stage.catch_up(new, &others).await?;
    stage.add_step(format!("The other three are a majority, and elect {new}."))?;

    stage.publish_acknowledged(new, "order-4").await?;
    stage.add_step(format!(
        "{new} commits order-4, so the two sides now have different entries at the same index."
    ))?;

    stage.isolate(&[]);
    stage.catch_up(new, &[old, follower]).await?;
    stage
        .wait_until("every publish has an answer", |stage| !stage.client.is_waiting())
        .await?;
    ensure!(!stage.client.has_ok("order-2") && !stage.client.has_ok("order-3"));
    stage.add_step(format!(
        "The network heals, and {old} and {follower} replace order-2 and order-3 with the entries of {new}."
    ))?;

    for message in ["order-2", "order-3"] {
        stage.publish_acknowledged(new, message).await?;
    }
    let ending =
        "Nothing is lost: the client repeats the two messages that got no OK, and a read returns all four.";
    stage.read_and_conclude(new, None, ending).await
}
