//! Detects Ctrl-C for synchronous code, which cannot wait for a signal.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tokio::signal::unix::{SignalKind, signal};

use crate::exit::INTERRUPTED;

/// Returns a flag that the first Ctrl-C sets. The second Ctrl-C ends the process with exit code 130.
pub(crate) fn ctrl_c_flag() -> io::Result<Arc<AtomicBool>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut interrupts = {
        let _entered = runtime.enter();
        signal(SignalKind::interrupt())?
    };
    let has_come = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&has_come);
    thread::spawn(move || {
        runtime.block_on(async {
            interrupts.recv().await;
            told.store(true, Ordering::Relaxed);
            interrupts.recv().await;
            std::process::exit(i32::from(INTERRUPTED));
        });
    });
    Ok(has_come)
}
