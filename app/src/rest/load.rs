//! Keeps the answer of a `GET` request in a signal, and repeats the request.

use leptos::prelude::*;
use serde::de::DeserializeOwned;

use super::{Answer, parse, rendered, request};
use crate::{api::ApiError, live::use_live, past::is_in_recording, reactive::memo};

const RETRY_SECONDS: u32 = 3;

/// How often [`load`] repeats a request while the path stays the same. No request is repeated while the page is hidden
/// or paused.
#[derive(Clone, Copy, Debug)]
pub enum Refresh {
    /// No periodic refresh. The request is retried only while the gateway or the cluster is unavailable.
    Never,
    Seconds(u32),
}

/// The newest answer to a request.
pub struct Loaded<T: Send + Sync + 'static> {
    /// The newest successful answer, or `None` before the first success. When the path changes, the old answer stays
    /// until the request for the new path has finished.
    pub value: RwSignal<Option<T>>,
    /// The error of the newest request, if it failed. In that case, `value` is outdated or `None`.
    pub error: RwSignal<Option<ApiError>>,
    reloads: RwSignal<u32>,
    requests: StoredValue<Requests>,
}

impl<T: Send + Sync> Clone for Loaded<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: Send + Sync> Copy for Loaded<T> {}

impl<T: Send + Sync> Loaded<T> {
    /// Wraps an answer that comes from a recording.
    pub fn from_recording(value: RwSignal<Option<T>>) -> Self {
        Self {
            value,
            error: RwSignal::new(None),
            reloads: RwSignal::new(0),
            requests: StoredValue::default(),
        }
    }

    /// Repeats the request now.
    pub fn reload(self) {
        self.reloads.try_update(|count| *count += 1);
    }

    /// Returns whether a request is in flight. A reload would discard the answer to that request.
    pub fn is_loading(self) -> bool {
        self.requests.read_value().is_running
    }

    /// Calls `read` with the loaded value. Returns `R::default()` while there is no value.
    pub fn read<R: Default>(self, read: impl FnOnce(&T) -> R) -> R {
        self.value.read().as_ref().map_or_default(read)
    }
}

/// Requests `path` now and whenever the path changes. Sends no request for an empty path or inside a recording. If the
/// server rendered the page, the value is available at once.
pub fn load<T: DeserializeOwned + Send + Sync>(
    refresh: Refresh,
    path: impl Fn() -> String + Send + Sync + 'static,
) -> Loaded<T> {
    let (value, error) = (RwSignal::new(None), RwSignal::new(None));
    let take = move |answer: Option<&Answer>, is_new_path: bool| {
        let parsed = answer.map(parse::<T>);
        error.set(parsed.as_ref().and_then(|parsed| parsed.as_ref().err().cloned()));
        let parsed = parsed.and_then(Result::ok);
        if parsed.is_some() || is_new_path {
            value.set(parsed);
        }
    };
    let (reloads, requests) = keep_loaded(refresh, memo(path), Box::new(take));
    Loaded {
        value,
        error,
        reloads,
        requests,
    }
}

/// A callback that runs whenever the answer changes. Its `bool` argument is true for the first answer for a path.
type OnAnswer = Box<dyn Fn(Option<&Answer>, bool) + Send + Sync>;

#[derive(Default)]
struct Requests {
    /// The number of the newest request. Answers to older ones are ignored.
    newest: u32,
    is_running: bool,
    /// The most recently accepted path and its answer.
    taken: (String, Option<Answer>),
}

/// The non-generic part of [`load`], which is compiled only once. Returns the signal that triggers a reload, and the
/// state of the requests.
fn keep_loaded(
    refresh: Refresh,
    path: Memo<String>,
    take: OnAnswer,
) -> (RwSignal<u32>, StoredValue<Requests>) {
    if is_in_recording() {
        return Default::default();
    }
    let first_path = path.get_untracked();
    let first = (!first_path.is_empty())
        .then(|| rendered::answer(&first_path))
        .flatten();
    take(first.as_ref(), false);
    let is_rendered = first.is_some();
    let requests = StoredValue::new(Requests {
        taken: (first_path, first),
        ..Requests::default()
    });
    let take = StoredValue::new(take);
    let start = move || {
        let path = path.get_untracked();
        let number = requests.read_value().newest + 1;
        requests.update_value(|requests| (requests.newest, requests.is_running) = (number, true));
        leptos::task::spawn_local(async move {
            let answer = if path.is_empty() {
                None
            } else {
                Some(request("GET", &path, &[], None).await)
            };
            // Ignore the answer if the component is gone, or if a newer request has started.
            let Some(mut requests) = requests
                .try_write_value()
                .filter(|requests| requests.newest == number)
            else {
                return;
            };
            requests.is_running = false;
            let is_new_path = requests.taken.0 != path;
            if is_new_path || requests.taken.1 != answer {
                take.with_value(|take| take(answer.as_ref(), is_new_path));
                requests.taken = (path, answer);
            }
        });
    };
    let reloads = RwSignal::new(0);
    Effect::new(move |before: Option<()>| {
        let is_same = path.with(|path| *path == requests.read_value().taken.0);
        if reloads.get() > 0 || before.is_some() || !is_rendered || !is_same {
            start();
        }
    });
    let live = use_live();
    Effect::new(move |before: Option<()>| {
        let seconds = live.seconds_shown();
        let is_due = match refresh {
            Refresh::Seconds(interval) => seconds.is_multiple_of(interval),
            Refresh::Never => {
                seconds.is_multiple_of(RETRY_SECONDS)
                    && matches!(requests.read_value().taken.1, Some((0 | 502..=504, _)))
            }
        };
        if is_due && before.is_some() && !requests.read_value().is_running {
            start();
        }
    });
    (reloads, requests)
}
