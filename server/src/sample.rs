//! Sample traffic for an empty cluster: people who [`talk`], and a [`shop`] with jobs. Each runs by itself.

mod billing;
mod shop;
mod talk;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use wiber_client::{Client, TopicDetails};

pub(crate) use self::{shop::Shop, talk::Talk};

/// The description of the samples' topics. Removing a sample deletes only topics that have this description.
const SAMPLE_TOPIC_DESCRIPTION: &str = "sample traffic";
/// The order that the shop cannot ship.
const FAILING_ORDER: usize = 4_711;

pub(crate) struct Sample {
    pub(crate) shop: Shop,
    pub(crate) talk: Talk,
}

impl Sample {
    pub(crate) fn new(closing: &CancellationToken) -> Self {
        Self {
            shop: Shop::new(Traffic::new(closing)),
            talk: Talk::new(Traffic::new(closing)),
        }
    }
}

/// Lets one run of a sample exist at a time.
struct Traffic {
    closing: CancellationToken,
    /// Cancelling this token stops the traffic. It is also cancelled if the traffic fails.
    stop: Mutex<Option<CancellationToken>>,
    /// A lock that is held while the traffic runs, and while the sample is being removed.
    turn: Arc<Semaphore>,
}

/// The traffic counts as running until this is dropped.
struct Run {
    stop: CancellationToken,
    _turn: OwnedSemaphorePermit,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Traffic {
    fn new(closing: &CancellationToken) -> Self {
        Self {
            closing: closing.clone(),
            stop: Mutex::default(),
            turn: Semaphore::new(1).into(),
        }
    }

    fn is_running(&self) -> bool {
        self.stop.lock().as_ref().is_some_and(|stop| !stop.is_cancelled())
    }

    /// Returns `None` if the traffic runs, or is being removed.
    fn begin(&self) -> Option<Run> {
        let turn = self.turn.clone().try_acquire_owned().ok()?;
        let stop = self.stop.lock().insert(self.closing.child_token()).clone();
        Some(Run { stop, _turn: turn })
    }

    /// Stops the traffic, and runs `removal` once it has ended.
    async fn end_and(&self, removal: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        self.stop.lock().iter().for_each(CancellationToken::cancel);
        let _turn = self.turn.acquire().await;
        removal.await
    }
}

fn is_sample_topic(topic: &TopicDetails) -> bool {
    topic
        .settings
        .as_ref()
        .is_some_and(|settings| settings.description == SAMPLE_TOPIC_DESCRIPTION)
}

/// Needs no majority.
async fn sample_topic_exists(client: &Client, name: &str) -> anyhow::Result<bool> {
    let listed = client.topics_page(Some(name), None, 1).await?;
    Ok(listed.first().is_some_and(is_sample_topic))
}
