//! Builds the hatched bands that stand for gaps in the time axis, each with the gap's length and its reason.

use wiber_api::{
    view::{is_heartbeat_or_probe, is_read_index_event},
    words::compact,
};

use super::{
    super::{
        figure::GapBand,
        scale::{FOLD_PX, Fold, Gap, WIDE_FOLD_PX},
        tell::format_time_difference,
        window::{MAX_LINK_DISTANCE_US, between},
    },
    Drawing,
};

/// If the cluster has sent only heartbeats for this many microseconds, the diagram shows the idle time as a hatched
/// band after the last event.
const QUIET_US: i64 = 500_000;

impl Drawing<'_> {
    pub(super) fn bands(&self) -> Vec<GapBand> {
        let bands = self.places.folds.iter().map(|fold| self.band(fold));
        bands.chain(self.trailing_idle_band()).collect()
    }

    fn band(&self, fold: &Fold<'_>) -> GapBand {
        let mut has_heartbeats = false;
        let (size, reason) = match fold.gap {
            Gap::Clocks { us } => (format_time_difference(us), "clocks differ".to_owned()),
            Gap::Jump { ticks } => (
                format!("Lamport +{}", compact(ticks.unsigned_abs())),
                self.restarted_node(fold)
                    .map_or_else(|| "events not shown".to_owned(), |node| node + " restarted"),
            ),
            Gap::Period { us } => {
                has_heartbeats = self.has_only_heartbeats(fold.before.corrected_us, fold.after.corrected_us);
                (
                    format_time_difference(us),
                    if has_heartbeats { "heartbeats" } else { "shortened" }.to_owned(),
                )
            }
        };
        let if_wide = |text: String, least_px: i64| {
            if fold.right - fold.left >= least_px {
                text
            } else {
                String::new()
            }
        };
        GapBand {
            left: fold.left,
            right: fold.right,
            size: if_wide(size, FOLD_PX),
            reason: if_wide(reason, WIDE_FOLD_PX),
            has_heartbeats,
        }
    }

    /// If the gap `fold` is a jump in Lamport time, returns the node whose restart caused the jump.
    ///
    /// A restarting node skips all Lamport times that it had reserved on disk. Its messages then raise the other nodes'
    /// times too.
    pub(super) fn restarted_node(&self, fold: &Fold<'_>) -> Option<String> {
        let Gap::Jump { .. } = fold.gap else { return None };
        let during_us = fold.before.corrected_us - MAX_LINK_DISTANCE_US..=fold.after.corrected_us;
        let above = self
            .known
            .iter()
            .filter(|event| event.lamport >= fold.after.lamport);
        let starts = above.map(|event| (event.epoch + event.corrected_us - event.ts_us, &event.node));
        let (_, node) = starts
            .filter(|(start_us, _)| during_us.contains(start_us))
            .max()?;
        Some(node.clone())
    }

    /// Returns the band that follows the last event when the cluster is idle. The band shows no duration, so that it
    /// need not be redrawn as time passes.
    fn trailing_idle_band(&self) -> Option<GapBand> {
        let (left, last_us) = (self.places.columns.last()?.1, self.period_us.1);
        let is_quiet = self.known.last()?.corrected_us - last_us >= QUIET_US;
        let if_wide = |text: &str| if self.width - left >= FOLD_PX { text } else { "" }.to_owned();
        let later = between(self.known, (last_us + 1, i64::MAX));
        let size = if later.iter().any(|event| is_read_index_event(event)) {
            "then reads,"
        } else {
            "then only"
        };
        (self.is_at_end
            && is_quiet
            && later
                .iter()
                .all(|event| is_heartbeat_or_probe(event) || is_read_index_event(event)))
        .then(|| GapBand {
            left,
            right: self.width,
            size: if_wide(size),
            reason: if_wide("heartbeats"),
            has_heartbeats: true,
        })
    }

    fn has_only_heartbeats(&self, after_us: i64, before_us: i64) -> bool {
        let events = between(self.known, (after_us + 1, before_us - 1));
        !events.is_empty() && events.iter().all(|event| is_heartbeat_or_probe(event))
    }
}
