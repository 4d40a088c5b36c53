//! Orders the steps of elections in the dashboard's event list *What happened*.
//!
//! Events are sorted by their times, but times alone can put an effect before its cause: the followers often notice a
//! leader's failure before the gateway does, and clocks can be wrong. So Raft terms decide the order where the times
//! contradict it.

use std::collections::VecDeque;

use wiber_api::view::MAX_CLUSTER_EVENTS;
use wiber_protocol::ids::ClusterId;

/// The distance between an adjusted sort key and the key of the neighbouring step. The gap leaves room for further
/// steps.
const GAP_US: i64 = 256;

/// The steps of one term, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TermPhase {
    Asks,
    Leads,
    LeaderLost,
}

#[derive(Debug)]
struct OrderedEvent {
    cluster: Option<ClusterId>,
    step: (u64, TermPhase),
    order_us: i64,
}

/// The sort keys of the newest [`MAX_CLUSTER_EVENTS`] election steps.
#[derive(Debug, Default)]
pub(super) struct CausalOrder(VecDeque<OrderedEvent>);

impl CausalOrder {
    /// Returns the sort key of an election step, normally its time `at_us`. If the time contradicts the order by term
    /// and phase, the key is shifted to fit that order.
    pub(super) fn assign_sort_key(
        &mut self,
        cluster: Option<ClusterId>,
        step: (u64, TermPhase),
        at_us: i64,
    ) -> i64 {
        let (mut after_us, mut before_us) = (i64::MIN, i64::MAX);
        for placed in self.0.iter().filter(|placed| placed.cluster == cluster) {
            match placed.step.cmp(&step) {
                std::cmp::Ordering::Less => after_us = after_us.max(placed.order_us),
                std::cmp::Ordering::Equal => {}
                std::cmp::Ordering::Greater => before_us = before_us.min(placed.order_us),
            }
        }
        let gap_us = GAP_US.min(before_us.saturating_sub(after_us) / 2);
        let order_us = at_us
            .max(after_us.saturating_add(gap_us))
            .min(before_us.saturating_sub(gap_us));
        if self.0.len() == MAX_CLUSTER_EVENTS {
            self.0.pop_front();
        }
        self.0.push_back(OrderedEvent {
            cluster,
            step,
            order_us,
        });
        order_us
    }

    /// Forgets all steps. This is needed after data folders were restored, because terms then repeat.
    pub(super) fn forget(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_ordered_whatever_their_times_and_their_arrival() {
        let steps = [
            ((2, TermPhase::LeaderLost), 9_000),
            ((3, TermPhase::Asks), 8_000),
            ((3, TermPhase::Leads), 1_000),
        ];
        for arrival in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let (mut order, mut keys) = (CausalOrder::default(), [0; 3]);
            for place in arrival {
                keys[place] = order.assign_sort_key(None, steps[place].0, steps[place].1);
            }
            assert!(keys[0] < keys[1] && keys[1] < keys[2], "{arrival:?}: {keys:?}");
        }
    }

    #[test]
    fn the_terms_of_a_new_cluster_start_again() {
        let mut order = CausalOrder::default();
        order.assign_sort_key(Some(ClusterId(1)), (9, TermPhase::Leads), 1_000);
        assert_eq!(
            order.assign_sort_key(Some(ClusterId(2)), (1, TermPhase::Asks), 5_000),
            5_000
        );
    }
}
