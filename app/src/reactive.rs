//! Functions that create signals and actions from closures. They box the closures, because Leptos' generic code would
//! otherwise be compiled again for each closure and make the wasm file larger.

use std::{pin::Pin, sync::Arc};

use leptos::prelude::*;

use crate::api::ApiError;

/// Returns a signal whose value is computed on every read. Use it for texts and attributes.
pub fn derived<T: Send + Sync + 'static>(read: impl Fn() -> T + Send + Sync + 'static) -> Signal<T> {
    fn boxed<T: Send + Sync + 'static>(read: Box<dyn Fn() -> T + Send + Sync>) -> Signal<T> {
        Signal::derive(read)
    }
    boxed(Box::new(read))
}

/// Returns a signal that caches its value, and notifies its subscribers only when the value changes.
pub fn memo<T: PartialEq + Send + Sync + 'static>(read: impl Fn() -> T + Send + Sync + 'static) -> Memo<T> {
    fn boxed<T: PartialEq + Send + Sync + 'static>(read: Box<dyn Fn() -> T + Send + Sync>) -> Memo<T> {
        Memo::new(move |_| read())
    }
    boxed(Box::new(read))
}

/// An action that calls the gateway. All these actions share one type, so that Leptos' generic code is compiled only
/// once and the wasm file stays small.
pub type Call = Action<(), Result<(), ApiError>>;

/// Returns an action that calls the gateway with `run`, and keeps only the error.
pub fn call<T, F>(run: impl Fn() -> F + Send + Sync + 'static) -> Call
where
    T: 'static,
    F: Future<Output = Result<T, ApiError>> + Send + 'static,
{
    type CallFuture = Pin<Box<dyn Future<Output = Result<(), ApiError>> + Send>>;
    fn boxed(run: Box<dyn Fn() -> CallFuture + Send + Sync>) -> Call {
        Action::new(move |(): &()| run())
    }
    boxed(Box::new(move || {
        let running = run();
        Box::pin(async move { running.await.map(drop) })
    }))
}

/// Renders one view for each name. Adds and removes views when `names` changes.
pub fn each_name(
    names: Memo<Vec<String>>,
    view: impl Fn(String) -> AnyView + Send + Sync + 'static,
) -> AnyView {
    fn boxed(names: Memo<Vec<String>>, view: Arc<dyn Fn(String) -> AnyView + Send + Sync>) -> AnyView {
        view! { <For each=move || names.get() key=String::clone children=move |name| view(name) /> }
            .into_any()
    }
    boxed(names, Arc::new(view))
}

/// Runs `task` until the current effect runs again or is dropped.
#[cfg(feature = "hydrate")]
pub fn spawn_until_cleanup(task: impl Future + 'static) {
    let (task, handle) = futures_util::future::abortable(task);
    // An error only means that the task was aborted.
    leptos::task::spawn_local(async { _ = task.await });
    on_cleanup(move || handle.abort());
}
