//! Checks that a work queue can be emptied although the disks are full, and that it then accepts messages again.
//!
//! The scenario fills the disks of a healthy cluster with small messages, and consumes them one by one. This is hard,
//! because consuming writes more bytes than the messages occupy.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::{
    clients::{
        Clients,
        nats::{Consumer, QUEUE},
    },
    cluster::Cluster,
    count::Count,
    dice::Dice,
    say,
};

/// The timeout of each step.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) async fn run(cluster: &Cluster) {
    if let Err(reason) = check(cluster).await {
        for host in cluster.hosts.iter() {
            for (path, bytes) in host.disk().contents() {
                say!(
                    cluster.world,
                    "DISK",
                    "{} has {} bytes",
                    path.display(),
                    bytes.len()
                );
            }
        }
        return cluster.world.fail(reason.to_owned());
    }
    cluster.world.count(Count::FullQueueConsumed);
    cluster.run_oracle_checks();
    cluster.world.oracle().run_final_checks(&cluster.world);
}

async fn check(cluster: &Cluster) -> Result<(), &'static str> {
    let (world, mut program) = (
        &cluster.world,
        Clients::without_tasks(cluster, 0).nats_program("nqueue"),
    );
    let created = timeout(STEP_TIMEOUT, program.create_all()).await;
    created.map_err(|_| "a healthy cluster creates no stream")?;
    let free_bytes = Dice::new(world.seed(), "full work queue", 0).between(150_000, 300_000);
    for host in cluster.hosts.iter() {
        host.set_free_bytes(Some(free_bytes));
    }
    let full_disks = || {
        cluster
            .hosts
            .iter()
            .filter(|host| host.log_has_disk_space() == Some(false))
            .count()
    };
    let fill = async {
        loop {
            let mut burst = program.burst(QUEUE, 8);
            program.send_burst_once(&mut burst).await;
            if burst.has_met_full_disk && 2 * full_disks() > cluster.hosts.len() {
                return;
            }
            sleep(PAUSE).await;
        }
    };
    timeout(STEP_TIMEOUT, fill)
        .await
        .map_err(|_| "the disks do not become full")?;
    say!(
        world,
        "RUN",
        "the disks are full with {} jobs",
        world.oracle().nats_end(QUEUE)
    );
    let consume = async {
        while !matches!(program.stream_state(QUEUE).await, Some((_, 0))) {
            for _ in 0..10 {
                program.pull(Consumer::Jobs, 1, 0).await;
            }
        }
    };
    timeout(STEP_TIMEOUT, consume)
        .await
        .map_err(|_| "a work queue on full disks cannot be consumed to its end")?;
    let mut burst = program.burst(QUEUE, 1);
    let publish = async {
        while !burst.is_stored() {
            program.send_burst_once(&mut burst).await;
            sleep(PAUSE).await;
        }
    };
    timeout(STEP_TIMEOUT, publish)
        .await
        .map_err(|_| "the work queue is empty, but the disks stay full")
}
