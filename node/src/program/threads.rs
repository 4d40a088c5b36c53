//! The threads that run a node's tasks.
//!
//! Tasks run in the order they were woken, whereas Tokio by default runs the last woken task first. With Tokio's
//! default, the first connection with a message would start a commit before the other connections were read. More and
//! smaller commits waste time, because most of a commit's cost is fixed.

use std::{
    io,
    num::NonZero,
    thread::{self, JoinHandle},
    time::Duration,
};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// An idle thread of the blocking pool exits after this time, because each thread holds megabytes of memory. Tokio's
/// default of ten seconds is too long: the pool uses its threads in turn, so a few calls a second would keep them all
/// alive after a burst.
const IDLE_THREAD_LIFE: Duration = Duration::from_millis(100);

/// Dropping this value drops all tasks, and waits for blocking work.
pub(super) struct Threads {
    pub handle: Handle,
    /// The thread that owns the runtime, and a sender that stops the thread when dropped.
    owner: Option<(JoinHandle<()>, oneshot::Sender<()>)>,
}

/// Returns the number of worker threads: by default half the number of processors, from 1 to 8. More threads would be
/// slower, because messages would pass between threads more often.
fn worker_thread_count() -> io::Result<usize> {
    let Some(chosen) = std::env::var_os("TOKIO_WORKER_THREADS") else {
        return Ok((thread::available_parallelism().map_or(1, NonZero::get) / 2).clamp(1, 8));
    };
    let count = chosen.to_str().and_then(|text| text.parse().ok());
    (count.map(NonZero::get))
        .ok_or_else(|| io::Error::other("TOKIO_WORKER_THREADS must be a number from 1 up"))
}

impl Threads {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = match worker_thread_count()? {
            1 => Builder::new_current_thread(),
            count => {
                let mut builder = Builder::new_multi_thread();
                #[cfg(tokio_unstable)]
                builder.disable_lifo_slot();
                builder.worker_threads(count);
                builder
            }
        };
        let runtime = builder.thread_keep_alive(IDLE_THREAD_LIFE).enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        // Run the runtime on its own thread, because the main thread blocks while it prepares the node.
        let owner = thread::Builder::new().name("tasks".to_owned());
        let owner = owner.spawn(move || drop(runtime.block_on(stopped)))?;
        Ok(Self {
            handle,
            owner: Some((owner, stop)),
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some((owner, stop)) = self.owner.take() {
            drop(stop);
            // Ignore an error: if the thread has panicked, the panic was already reported.
            drop(owner.join());
        }
    }
}
