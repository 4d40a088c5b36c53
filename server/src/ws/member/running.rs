//! Runs the commands of one socket in the order in which the client sent them.
//!
//! A single task starts the commands one after the other, without waiting for their results. So they reach the node's
//! connection in order, and can still be committed together. A command does wait for the result of an earlier command
//! on the same record, because the earlier command might need a retry.

use std::{collections::BTreeMap, ops::RangeInclusive};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of commands of one client that run at the same time. Further commands wait in the queue.
const MAX_CONCURRENT_COMMANDS: usize = 64;

type Command<T> = BoxFuture<'static, (u64, T)>;

/// The records that a command concerns.
#[derive(Clone)]
pub(super) struct AffectedRecords {
    pub offsets: RangeInclusive<u64>,
    /// Acknowledgements by offset have the same effect in any order, so they do not wait for each other.
    pub is_plain_ack: bool,
}

/// The running commands. Dropping this value cancels them.
pub(super) struct RunningCommands<T> {
    /// The records that each running command affects, by command number.
    about: BTreeMap<u64, AffectedRecords>,
    last_number: u64,
    /// `None` until the first command.
    task: Option<Task<T>>,
}

struct Task<T> {
    commands: mpsc::Sender<Command<T>>,
    results: mpsc::Receiver<(u64, T)>,
    _handle: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> Task<T> {
    fn spawn() -> Self {
        let (commands, mut started) = mpsc::channel::<Command<T>>(MAX_CONCURRENT_COMMANDS);
        let (ended, results) = mpsc::channel(MAX_CONCURRENT_COMMANDS);
        let run = async move {
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(result) = running.next() => if ended.send(result).await.is_err() {
                        return;
                    },
                    // Turn off Tokio's cooperative yielding, because a command that yields could be overtaken by the
                    // next command.
                    Some(command) = started.recv() => running.push(tokio::task::unconstrained(command)),
                    else => return,
                }
            }
        };
        Self {
            commands,
            results,
            _handle: AbortOnDropHandle::new(tokio::spawn(run)),
        }
    }
}

impl<T: Send + 'static> RunningCommands<T> {
    pub(super) fn new() -> Self {
        Self {
            about: BTreeMap::new(),
            last_number: 0,
            task: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.about.is_empty()
    }

    /// Returns whether a command may start now.
    pub(super) fn can_start(&self, new: &AffectedRecords) -> bool {
        let conflicts = |old: &AffectedRecords| {
            old.offsets.start() <= new.offsets.end()
                && new.offsets.start() <= old.offsets.end()
                && !(old.is_plain_ack && new.is_plain_ack)
        };
        self.about.len() < MAX_CONCURRENT_COMMANDS && !self.about.values().any(conflicts)
    }

    /// Starts a command that [`Self::can_start`] allows.
    pub(super) fn start(
        &mut self,
        about: AffectedRecords,
        command: impl Future<Output = T> + Send + 'static,
    ) {
        self.last_number += 1;
        let (number, task) = (self.last_number, self.task.get_or_insert_with(Task::spawn));
        self.about.insert(number, about);
        // Ignore the result of `try_send`. The queue cannot be full, because it has room for all admitted commands. If
        // the task has panicked, `next` reports the panic.
        drop(
            task.commands
                .try_send(command.map(move |result| (number, result)).boxed()),
        );
    }

    /// Waits for the next result. Returns `None` if a command has panicked. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<T> {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        let (number, result) = task.results.recv().await?;
        self.about.remove(&number);
        Some(result)
    }
}
