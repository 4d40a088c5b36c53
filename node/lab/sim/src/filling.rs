//! Fills the disks of a healthy cluster with permanent and temporary records, and then deletes the temporary records.
//! Checks that:
//!
//! - Publishing resumes without an operator.
//! - Every node regains free disk space and catches up, even a node that was full long before the others.
//! - Every node still has the permanent records.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_protocol::config::Retention;
use wiber_state::WindowLimits;

use crate::{
    clients::Wire, cluster::Cluster, dice::Dice, host::ProcessEnd, say, settings::SMALL_RESERVE_BYTES,
    wait::until, world::World,
};

const BODY_BYTES: u64 = 2_000;
/// The timeout of each step.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
const PAUSE: Duration = Duration::from_millis(500);
/// The disks count as full once a message has been refused this many times. By then, the cluster has tried other
/// leaders.
const REFUSALS_UNTIL_FULL: u32 = 24;

/// What fills the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FillCause {
    Messages,
    /// Messages fill the disks. Some nodes' disks are half as large as the others'.
    MessagesOnUnequalDisks,
    /// The disks are large. After the log has grown, another program takes all their free space.
    OtherProgram,
}

/// Creates the cluster of this scenario.
pub(crate) fn cluster(world: &World) -> Cluster {
    let dice = Dice::new(world.seed(), "filling cluster", 0);
    let size = dice.pick(&[1, 3, 3]);
    let cluster = Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT);
    for host in cluster.hosts.iter() {
        host.reserve_bytes.store(SMALL_RESERVE_BYTES / 2, Relaxed);
    }
    cluster
}

pub(crate) async fn run(cluster: &Cluster) {
    let mut scenario = Scenario {
        cluster,
        dice: Dice::new(cluster.world.seed(), "filling", 0),
        sent: 0,
        kept: Vec::new(),
        delayed: 0,
    };
    if let Err(reason) = scenario.check().await {
        for host in cluster.hosts.iter() {
            let log = host
                .replica()
                .map(|replica| (replica.log().reserved(), replica.log().segments()));
            say!(cluster.world, "DISK", "{} has {log:?}", host.name);
        }
        cluster.world.fail(reason.to_owned());
    }
}

struct Scenario<'a> {
    cluster: &'a Cluster,
    dice: Dice,
    sent: u64,
    /// The ids of the kept messages that are not delayed.
    kept: Vec<String>,
    delayed: u64,
}

impl Scenario<'_> {
    async fn check(&mut self) -> Result<(), &'static str> {
        let (hosts, dice) = (&self.cluster.hosts, &self.dice);
        let cause = dice.pick(&[
            FillCause::Messages,
            FillCause::MessagesOnUnequalDisks,
            FillCause::OtherProgram,
        ]);
        let (disk_bytes, small_disks) = (dice.between(500_000, 800_000), dice.index(2) + 1);
        let (are_kept_first, crashes) = (dice.permille(500), dice.permille(400));
        say!(
            self.cluster.world,
            "RUN",
            "{cause:?}, {disk_bytes} bytes, {small_disks} small, kept first: {are_kept_first}"
        );
        let mut to_keep = disk_bytes / 3 / BODY_BYTES;
        if cause != FillCause::OtherProgram {
            for (at, host) in hosts.iter().enumerate() {
                let is_small = cause == FillCause::MessagesOnUnequalDisks && at < small_disks;
                host.set_free_bytes(Some(disk_bytes >> u32::from(is_small)));
            }
            to_keep >>= u32::from(cause == FillCause::MessagesOnUnequalDisks);
            // Wait until the nodes have measured their free disk space.
            sleep(Duration::from_secs(11)).await;
        }
        let refused = loop {
            if cause == FillCause::OtherProgram && self.sent == disk_bytes / BODY_BYTES {
                sleep(PAUSE).await;
                hosts.iter().for_each(|host| host.set_free_bytes(Some(0)));
            }
            let is_kept = to_keep > 0 && (are_kept_first || self.dice.permille(400));
            to_keep -= u64::from(is_kept);
            let message = self.message(is_kept);
            match timeout(STEP_TIMEOUT, self.retry_command(&message, REFUSALS_UNTIL_FULL)).await {
                Ok(true) if self.sent < 2 * disk_bytes / BODY_BYTES => {}
                Ok(false) => break is_kept.then_some(message),
                _ => return Err("the disks do not become full, or the cluster does not say so"),
            }
        };
        say!(
            self.cluster.world,
            "RUN",
            "the disks are full after {} messages",
            self.sent
        );
        let deletion = timeout(
            STEP_TIMEOUT,
            self.retry_command("TOPIC doomed --delete --id once", u32::MAX),
        )
        .await;
        deletion.map_err(|_| "a topic cannot be deleted on full disks")?;
        if crashes {
            sleep(self.dice.duration_between(0, 1_500)).await;
            hosts[self.dice.index(hosts.len())].end_process(ProcessEnd::PowerLoss);
        }
        let further: Vec<_> = (0..10).map(|_| self.message(true)).collect();
        for message in refused.iter().chain(&further) {
            let stored = timeout(STEP_TIMEOUT, self.retry_command(message, u32::MAX)).await;
            stored.map_err(|_| "publishing does not resume after a deletion")?;
        }
        let have_room = until(|| hosts.iter().all(|host| host.log_has_disk_space() == Some(true)));
        timeout(STEP_TIMEOUT, have_room)
            .await
            .map_err(|_| "a member stays full after a deletion")?;
        for at in 0..hosts.len() {
            let has_all = async {
                while self.has_kept_messages(at).await != Some(true) {
                    sleep(PAUSE).await;
                }
            };
            timeout(STEP_TIMEOUT, has_all)
                .await
                .map_err(|_| "a member lacks kept messages")?;
        }
        Ok(())
    }

    /// Returns the command for a further message, which is plain, keyed or delayed.
    fn message(&mut self, is_kept: bool) -> String {
        self.sent += 1;
        let id = format!("m{}", self.sent);
        let (option, is_delayed) = match self.dice.index(4) {
            0 => (format!(" --key {id}"), false),
            1 => (" --delay 86400000".to_owned(), true),
            _ => (String::new(), false),
        };
        if is_kept && is_delayed {
            self.delayed += 1;
        } else if is_kept {
            self.kept.push(id.clone());
        }
        let topic = if is_kept { "kept" } else { "doomed" };
        format!("PUBLISH {topic} {BODY_BYTES} --id {id}{option}\n{}", body(&id))
    }

    /// Repeats a command until it succeeds. Returns `false` if full disks have refused it `refusals` times.
    async fn retry_command(&self, command: &str, mut refusals: u32) -> bool {
        while refusals > 0 {
            let attempt = async {
                let mut wire = Wire::connect(self.cluster, self.dice.index(self.cluster.hosts.len()))?;
                wire.send(command).await?;
                wire.read_line(ANSWER_TIMEOUT).await
            };
            match attempt.await {
                Some(answer) if answer.starts_with("OK") => return true,
                Some(answer) if answer.contains("disk is full") => refusals -= 1,
                _ => {}
            }
            sleep(PAUSE).await;
        }
        false
    }

    async fn has_kept_messages(&self, host: usize) -> Option<bool> {
        let mut wire = Wire::connect(self.cluster, host)?;
        wire.send("HISTORY kept 10000").await?;
        for id in &self.kept {
            wire.read_line(ANSWER_TIMEOUT)
                .await?
                .ends_with(&body(id))
                .then_some(())?;
        }
        Some(
            self.cluster.hosts[host]
                .replica()?
                .state()
                .delayed
                .count_in("kept")
                == self.delayed,
        )
    }
}

fn body(id: &str) -> String {
    format!("{id:x>width$}", width = usize::try_from(BODY_BYTES).unwrap_or(0))
}
