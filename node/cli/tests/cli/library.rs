//! Helpers for tests of the client library against a cluster of real nodes.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Semaphore, task::JoinHandle, time::timeout};
use wiber_client::{Client, ClientOptions, Publish, Read, RecordDetails};
use wiber_protocol::config::ClusterConfig;

use crate::cluster::{Cluster, TIMEOUT, wait_for};

pub(crate) fn client(cluster: &Cluster) -> Client {
    let config = std::fs::read(cluster.config()).expect("a configuration");
    let config = ClusterConfig::parse_bytes(&config, "cluster.yaml").expect("a configuration");
    let options = ClientOptions {
        read_timeout: Duration::from_secs(10),
        ..ClientOptions::default()
    };
    Client::new(&config, options)
}

pub(crate) async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, what).await.expect("it happens in time")
}

/// Kills the leader while `work` is running. Restarts the killed node as soon as another node leads.
pub(crate) fn kill_leader<T>(cluster: &mut Cluster, work: &[JoinHandle<T>]) {
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    assert!(
        work.iter().any(|task| !task.is_finished()),
        "the work is still running"
    );
    cluster.wait_for_leader();
    cluster.start_node(leader);
}

/// Holds a workload back, so that it is still running each time a leader is killed.
#[derive(Clone)]
pub(crate) struct Throttle(Arc<Semaphore>);

impl Throttle {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    /// Waits for a permit. The workload calls this before each step.
    pub(crate) async fn step(&self) {
        self.0.acquire().await.expect("it is never closed").forget();
    }

    /// Kills the leader `kills` times, at even intervals during a workload of `steps` steps.
    pub(crate) fn kill_leaders(&self, cluster: &mut Cluster, kills: usize, steps: usize) {
        let share = (steps - 1) / kills;
        for _ in 0..kills {
            let leader = cluster.wait_for_leader();
            self.0.add_permits(share);
            wait_for("the work goes on", TIMEOUT, || {
                (self.0.available_permits() < share * 9 / 10).then_some(())
            });
            cluster.kill(leader);
            cluster.wait_for_leader();
            cluster.start_node(leader);
        }
        self.0.add_permits(steps);
    }
}

pub(crate) fn body(number: usize) -> Vec<u8> {
    format!("{number}")
        .into_bytes()
        .into_iter()
        .chain([0, 0xff, b'\n'])
        .collect()
}

pub(crate) async fn publish_all(client: &Client, topic: &str, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let message = Publish::new(topic, body(number))
            .id(format!("m-{number}"))
            .header("number", number.to_string())
            .deadline(TIMEOUT);
        let published = client.send(&message).await.expect("published");
        assert!(
            published.offset.is_some(),
            "the offset is known, whichever node answered"
        );
    }
}

pub(crate) async fn read_all(client: &Client, read: Read) -> Vec<RecordDetails> {
    let mut records = client.read_all(read);
    let mut all = Vec::new();
    while let Some(record) = records.next().await.expect("a record") {
        all.push(record);
    }
    all
}
