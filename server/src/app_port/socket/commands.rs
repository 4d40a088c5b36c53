//! The unanswered commands of one socket. They run together in the socket's task, as far as their [`Scope`] allows.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    task::Context,
};

use futures_util::future::BoxFuture;

use super::order::Scope;
use crate::app_port::{limits::MAX_COMMANDS, refusal::Refusal, wakeups::Wakeups};

/// The socket reads no input while its unanswered commands have this size in all.
const MAX_COMMAND_BYTES: usize = 256 << 10;
/// Maximum number of running commands with a large answer. Further ones wait, and other commands pass them.
const MAX_PAGES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waits for this many earlier commands.
    Waiting(usize),
    Running,
}

struct Command {
    number: u64,
    scope: Scope,
    bytes: usize,
    phase: Phase,
    work: BoxFuture<'static, ()>,
}

#[derive(Default)]
pub(super) struct Commands {
    /// In the order of arrival.
    open: Vec<Command>,
    wakeups: Wakeups<u64>,
    last_number: u64,
    bytes: usize,
    running_pages: usize,
    /// Whether a command has arrived or finished since the last [`Self::start`].
    has_changed: bool,
    /// Set when a command has finished that may have changed when a token expires.
    pub has_new_token: bool,
    /// Set when any command has finished.
    pub has_answer: bool,
}

impl Commands {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn has_room(&self) -> bool {
        self.open.len() < MAX_COMMANDS && self.bytes < MAX_COMMAND_BYTES
    }

    pub(super) fn push(&mut self, scope: Scope, bytes: usize, work: BoxFuture<'static, ()>) {
        let awaited = self
            .open
            .iter()
            .filter(|earlier| scope.waits_for(earlier.scope))
            .count();
        self.last_number += 1;
        self.bytes += bytes;
        self.has_changed = true;
        self.open.push(Command {
            number: self.last_number,
            scope,
            bytes,
            phase: Phase::Waiting(awaited),
            work,
        });
    }

    /// Lets the next [`Self::poll`] begin the commands whose turn has come. Without `has_memory`, pages are read one at
    /// a time.
    pub(super) fn start(&mut self, has_memory: bool) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let max_pages = if has_memory { MAX_PAGES } else { 1 };
        for command in &mut self.open {
            let is_page = command.scope.is_page();
            if command.phase == Phase::Waiting(0) && (!is_page || self.running_pages < max_pages) {
                command.phase = Phase::Running;
                self.running_pages += usize::from(is_page);
                self.wakeups.add(command.number);
            }
        }
    }

    /// Advances the running commands. Each one that finishes leaves its outcome in the mailbox.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Result<(), Refusal> {
        for (number, waker) in self.wakeups.take(context.waker()) {
            let Ok(place) = self.open.binary_search_by_key(&number, |command| command.number) else {
                continue;
            };
            let work = self.open[place].work.as_mut();
            // The panic of a command is logged, and ends only its socket.
            let polled = catch_unwind(AssertUnwindSafe(|| work.poll(&mut Context::from_waker(&waker))))
                .map_err(|_| Refusal::UNAVAILABLE.for_connection())?;
            if polled.is_pending() {
                continue;
            }
            let Command { scope, bytes, .. } = self.open.remove(place);
            self.bytes -= bytes;
            self.running_pages -= usize::from(scope.is_page());
            self.has_new_token |= scope.may_have_token();
            self.has_answer = true;
            self.has_changed = true;
            for later in &mut self.open[place..] {
                if let Phase::Waiting(awaited) = &mut later.phase {
                    *awaited -= usize::from(later.scope.waits_for(scope));
                }
            }
        }
        if self.open.is_empty() {
            self.open = Vec::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, task::Waker};

    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;
    use crate::app_port::wire::Codec;

    /// Returns the round in which each command runs, if each takes one round. A command is `name channel [offset]`.
    /// The channel `last` would reach the limit of subscriptions.
    fn rounds(script: &str) -> Vec<usize> {
        let (mut commands, done) = (Commands::default(), Arc::new(Mutex::new(Vec::new())));
        for (place, line) in script.split_terminator(", ").enumerate() {
            let words: Vec<_> = line.split(' ').chain(["0", "0"]).collect();
            let data = json!({"channel": words[1], "offset": words[2].parse::<u64>().unwrap()});
            let command = match words[0] {
                method @ ("send" | "read" | "typing" | "conversations" | "participants" | "unknown") => {
                    json!({"rpc": {"method": method, "data": data}})
                }
                name => json!({name: data}),
            };
            let command = Codec::Json.take_command(&mut command.to_string().into()).unwrap();
            let done = done.clone();
            let work = Box::pin(async move { done.lock().push(place) });
            commands.push(
                Scope::of(&command.into_request().unwrap(), line.contains("last")),
                0,
                work,
            );
        }
        let mut rounds = vec![0; commands.open.len()];
        for round in 1..=rounds.len() {
            commands.start(true);
            commands.poll(&Context::from_waker(Waker::noop())).unwrap();
            done.lock().drain(..).for_each(|place| rounds[place] = round);
        }
        rounds
    }

    #[test]
    fn a_command_waits_only_for_the_earlier_ones_that_concern_it() {
        for (script, expected) in [
            ("subscribe a, subscribe b, history a, history c", [1, 1, 2, 1]),
            ("send a, publish b, history b, presence a", [1, 2, 3, 1]),
            ("history a, conversations, send a, conversations", [1, 1, 2, 3]),
            ("conversations, read a 1, unsubscribe b, history c", [1, 2, 2, 1]),
            ("participants a, read a 1, read b 1, send c", [1, 2, 1, 1]),
            ("read a 1, read a 3, read a 2, read b 1", [1, 1, 2, 1]),
            ("subscribe #ada, send a, read b, history c", [1, 2, 2, 1]),
            ("send a, unsubscribe a, subscribe b, ping", [1, 2, 1, 1]),
            ("history a, unsubscribe a, subscribe last, ping", [1, 2, 3, 1]),
            ("subscribe a, refresh, history b, unknown c", [1, 2, 3, 4]),
            ("typing a, send a, typing a, typing b", [1, 2, 3, 1]),
        ] {
            assert_eq!(rounds(script), expected, "{script}");
        }
    }

    #[test]
    fn a_send_passes_the_pages_that_wait_for_their_turn() {
        let script = "history a, ".repeat(MAX_PAGES + 1) + "send a";
        assert_eq!(rounds(&script)[MAX_PAGES - 1..], [1, 2, 1]);
    }
}
