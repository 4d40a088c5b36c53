//! The async runtime of a command.

use anyhow::Context as _;

/// Runs a command's future on this thread. Returns as soon as the future completes, even if a DNS lookup or a terminal
/// read is still blocked.
pub(crate) fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let done = runtime.block_on(work);
    runtime.shutdown_background();
    done
}

/// Returns a multi-threaded runtime, so that several threads can call `block_on` at the same time.
pub(crate) fn shared_runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}
