//! The runtime of a node. It spawns tasks, runs blocking work and draws random numbers.
//!
//! A real process uses Tokio. A simulation runs many nodes in one thread, each as a simulated [`Process`]. The
//! simulation can pause or kill a process, and derives the process's random numbers from a seed.

use std::{
    convert::Infallible,
    fmt,
    future::Future,
    io,
    panic::Location,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;
use rand::TryRng;
use tokio::task::{AbortHandle, JoinHandle};

use super::pauses;

/// A simulated process: all tasks of one node between its start and its end.
pub trait Process: Send + Sync {
    /// Registers a new task of this process. The simulation kills the process by aborting all registered tasks.
    fn spawned(&self, task: AbortHandle);
    /// Returns `Pending` while the process is paused. Wakes `context` when the process continues.
    fn may_run(&self, context: &mut Context<'_>) -> Poll<()>;
    fn random_u64(&self) -> u64;
}

tokio::task_local! {
    static PROCESS: Arc<dyn Process>;
}

/// Spawns a task in the current process.
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(Box::pin(future), Location::caller())
}

/// Spawns a boxed future. Boxing makes Tokio's task code compile once per output type, instead of once per future type.
fn spawn_boxed<T: Send + 'static>(
    mut future: BoxFuture<'static, T>,
    origin: &'static Location<'static>,
) -> JoinHandle<T> {
    match PROCESS.try_with(Arc::clone) {
        Ok(process) => spawn_in(&process, future),
        Err(_) => tokio::spawn(std::future::poll_fn(move |context| {
            pauses::measure(origin, || future.as_mut().poll(context))
        })),
    }
}

/// Spawns a task in the given simulated process.
pub fn spawn_in<F>(process: &Arc<dyn Process>, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let gate = process.clone();
    let gated = async move {
        let mut future = pin!(future);
        std::future::poll_fn(|context| {
            ready!(gate.may_run(context));
            future.as_mut().poll(context)
        })
        .await
    };
    let task = tokio::spawn(PROCESS.scope(process.clone(), gated));
    process.spawned(task.abort_handle());
    task
}

/// Runs `work`, which may block, without blocking other tasks.
pub async fn blocking<T, F>(work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    if PROCESS.try_with(|_| ()).is_ok() {
        return Ok(work());
    }
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

pub fn rng() -> NodeRng {
    NodeRng(())
}

/// The random number generator of the current process.
pub struct NodeRng(());

impl TryRng for NodeRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.try_next_u64().map(|word| (word >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        match PROCESS.try_with(|process| process.random_u64()) {
            Ok(word) => Ok(word),
            Err(_) => rand::rng().try_next_u64(),
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for part in bytes.chunks_mut(8) {
            let word = self.try_next_u64()?.to_le_bytes();
            part.copy_from_slice(&word[..part.len()]);
        }
        Ok(())
    }
}

impl fmt::Debug for NodeRng {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeRng")
    }
}
