//! Checks short histories with the linearizability tester of the library `stateright`. A history is a sequence of
//! publishes and strong reads of one topic.

use std::collections::BTreeMap;

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::{count::Count, world::World};

/// The number of operations in a history. It is small, because the tester's search takes longer with each operation.
const OPERATIONS_PER_HISTORY: usize = 24;

/// The number of operations to skip between two histories. Checking all operations would take too long.
const SKIPPED_BETWEEN_HISTORIES: usize = 176;

/// Maximum number of operations without a known result in a history. A history with more of them is not checked,
/// because the check would take too long.
const MAX_OPEN_OPERATIONS: usize = 3;

/// A client's operation on a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Publish(String),
    /// A strong read by the reader with this number.
    Read(usize),
}

/// The tester's model of a topic: a publish adds one record, and a read returns the number of records.
#[derive(Clone, Debug, Default)]
struct Counter(u64);

impl SequentialSpec for Counter {
    type Op = Operation;
    type Ret = u64;

    fn invoke(&mut self, op: &Operation) -> u64 {
        if matches!(op, Operation::Publish(_)) {
            self.0 += 1;
        }
        self.0
    }
}

#[derive(Default)]
pub(super) struct Histories(BTreeMap<String, History>);

/// The history of a topic that is being recorded. Operations may overlap, so each one has its own thread in the tester.
#[derive(Default)]
struct History {
    tester: LinearizabilityTester<usize, Counter>,
    begun: usize,
    /// The operations in progress, each with its thread number in the tester. `None` means that the operation is not
    /// part of the history.
    open: BTreeMap<Operation, Option<usize>>,
    /// The number of operations whose results the linearizability tester never sees: they got no answer, or ended too
    /// late to be included in this history.
    without_end: usize,
}

impl History {
    fn invoke(&mut self, operation: &Operation) -> usize {
        let thread = self.begun;
        drop(self.tester.on_invoke(thread, operation.clone()));
        thread
    }
}

impl Histories {
    pub(super) fn begin(&mut self, topic: &str, operation: Operation) {
        let history = self.0.entry(topic.to_owned()).or_default();
        let thread = (history.begun < OPERATIONS_PER_HISTORY).then(|| history.invoke(&operation));
        history.begun += 1;
        history.open.insert(operation, thread);
    }

    /// Passes an operation's result to the linearizability tester, unless the history has overflowed. After an
    /// overflow, the result could depend on operations that the tester does not see.
    pub(super) fn end(&mut self, topic: &str, operation: &Operation, offset: u64) {
        if let Some(history) = self.0.get_mut(topic)
            && let Some(Some(thread)) = history.open.remove(operation)
        {
            if history.begun <= OPERATIONS_PER_HISTORY {
                drop(history.tester.on_return(thread, offset));
            } else {
                history.without_end += 1;
            }
        }
    }

    /// Ends a strong read that got no answer.
    pub(super) fn forget(&mut self, topic: &str, operation: &Operation) {
        if let Some(history) = self.0.get_mut(topic)
            && let Some(Some(_)) = history.open.remove(operation)
        {
            history.without_end += 1;
        }
    }

    /// Checks the histories that are complete, and starts new ones.
    ///
    /// The callback `held` returns whether a publish is already stored in its topic. The callback `known` returns a
    /// topic's number of records, or `None` if that is unknown.
    pub(super) fn check_complete_histories(
        &mut self,
        world: &World,
        held: impl Fn(&Operation) -> bool,
        known: impl Fn(&str) -> Option<u64>,
    ) {
        for (topic, history) in &mut self.0 {
            if history.begun < OPERATIONS_PER_HISTORY + SKIPPED_BETWEEN_HISTORIES {
                continue;
            }
            let Some(known) = known(topic) else { continue };
            // Carry unanswered publishes over to the next history, because they may still store their records. Leave
            // out unanswered reads, because they may return a state from before that history begins.
            let may_come = |open: &&Operation| matches!(open, Operation::Publish(_)) && !held(open);
            let open: Vec<Operation> = history.open.keys().filter(may_come).cloned().collect();
            if open.len() > MAX_OPEN_OPERATIONS {
                continue;
            }
            check(world, topic, history);
            *history = History {
                tester: LinearizabilityTester::new(Counter(known)),
                ..History::default()
            };
            for operation in open {
                let thread = history.invoke(&operation);
                history.begun += 1;
                history.open.insert(operation, Some(thread));
            }
        }
    }

    pub(super) fn check(&self, world: &World) {
        for (topic, history) in &self.0 {
            check(world, topic, history);
        }
    }
}

fn check(world: &World, topic: &str, history: &History) {
    let open = history.open.values().filter(|thread| thread.is_some()).count();
    if open + history.without_end > MAX_OPEN_OPERATIONS {
        return;
    }
    world.count(Count::ShortHistory);
    if !history.tester.is_consistent() {
        world.fail(format!(
            "operations on {topic} are not linearizable: {:?}",
            history.tester
        ));
    }
}
