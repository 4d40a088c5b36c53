//! Makes it cheap for a busy task to wait for a rare event.
//!
//! A task polls all its futures at each wake-up. Five futures of a connection only wait for the connection to end, and
//! most of them acquire a lock when polled. This module skips such polls until the future itself is woken.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::Mutex;

struct WakeFlag {
    has_rung: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::SeqCst);
        self.task.lock().wake_by_ref();
    }
}

/// Polls `future` again only after its own waker was called.
pub(crate) async fn poll_only_when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, mut task) = (pin!(future), Waker::noop().clone());
    let bell = Arc::new(WakeFlag {
        has_rung: true.into(),
        task: task.clone().into(),
    });
    std::future::poll_fn(|context| {
        if !task.will_wake(context.waker()) {
            task.clone_from(context.waker());
            bell.task.lock().clone_from(&task);
        }
        if bell.has_rung.load(Ordering::SeqCst) && bell.has_rung.swap(false, Ordering::SeqCst) {
            future
                .as_mut()
                .poll(&mut Context::from_waker(&bell.clone().into()))
        } else {
            Poll::Pending
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_its_own_wake_up_polls_a_future_and_reaches_the_last_task() {
        let ((sender, mut receiver), polls) =
            (tokio::sync::oneshot::channel(), Arc::new(AtomicUsize::new(0)));
        let counted = polls.clone();
        let mut waiting = Box::pin(poll_only_when_woken(std::future::poll_fn(move |context| {
            counted.fetch_add(1, Ordering::SeqCst);
            receiver.poll_unpin(context)
        })));
        for _ in 0..3 {
            assert!(waiting.as_mut().now_or_never().is_none());
        }
        let other_task = tokio::spawn(waiting);
        tokio::task::yield_now().await;
        assert_eq!((polls.load(Ordering::SeqCst), sender.send(7)), (1, Ok(())));
        assert_eq!(other_task.await.expect("it ends"), Ok(7));
    }
}
