//! The live view of the cluster. On the server and in the browser, all components get the state of the cluster from it.
//!
//! The server renders the page from a [`ClusterView`] and writes this view into the page. The browser starts from the
//! same view. After that, a WebSocket keeps the view current.
//!
//! Components read signals that are copied from the view. Each node has its own signal, so that a change of one node
//! repaints only that node's row. The gateway decides how often (`server/src/cluster/page_feed.rs`).

#[cfg(feature = "hydrate")]
mod socket;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use leptos::prelude::*;
use wiber_api::view::{Change, ClusterEvent, ClusterView, NodeView, SequenceGap};
use wiber_protocol::event::TraceEvent;

#[cfg(feature = "hydrate")]
pub(crate) use self::socket::browser_ms;

/// Maximum number of trace events that the server writes into the page. The browser gets the others through the
/// WebSocket.
pub const RENDERED_TRACE_EVENTS: usize = 200;

/// The state of the page's connection to the gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    /// The WebSocket is not open yet, or the tab is hidden. The page keeps showing its last data.
    #[default]
    Rendered,
    /// The WebSocket is open, and frames arrive.
    Live,
    /// The WebSocket closed or timed out. The page is reopening it.
    Lost,
    /// The page shows a recording, and has no WebSocket.
    Recorded,
}

/// Counts the trace events that have arrived. A component compares two counts to find out which events are new. `epoch`
/// changes when the whole list of events is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceMark {
    pub epoch: u32,
    /// The number of events since `epoch` changed, including those that were dropped from the list.
    pub arrived: u64,
}

#[derive(Clone)]
struct NodeCell {
    id: String,
    view: ArcRwSignal<NodeView>,
}

/// Gives access to the live view. Components get it from [`use_live`].
#[derive(Clone, Copy)]
pub struct Live {
    /// The newest view. The page can lag behind it, because the signals are updated only on a repaint.
    view: StoredValue<ClusterView>,
    cells: RwSignal<Vec<NodeCell>>,
    records_per_s: RwSignal<f64>,
    cluster_events: RwSignal<VecDeque<ClusterEvent>>,
    trace: RwSignal<TraceMark>,
    connection: RwSignal<Connection>,
    paused: RwSignal<bool>,
    /// The current time of the gateway's clock, in milliseconds since the Unix epoch. The browser estimates it.
    now_ms: RwSignal<i64>,
    /// The gateway's clock when the newest frame arrived, in milliseconds since the Unix epoch.
    heard_at_ms: RwSignal<i64>,
    /// The offset of the browser's time zone from UTC in minutes; 0 until the browser reports it.
    utc_offset_min: RwSignal<i32>,
    /// How far the gateway's clock was ahead of the browser's when the newest frame arrived.
    #[cfg(feature = "hydrate")]
    clock_offset_ms: StoredValue<Option<i64>>,
    seconds_shown: RwSignal<u32>,
    hidden: RwSignal<bool>,
    /// The number of components that currently show trace events.
    trace_readers: RwSignal<u32>,
    /// The number of open playback views. Each shows a recording instead of this live view.
    players: RwSignal<u32>,
}

/// Returns the live view. Panics if [`provide_live`] was not called. The component `App` calls [`provide_live`] for all
/// pages.
pub fn use_live() -> Live {
    expect_context::<Live>()
}

/// Creates the live view and provides it to all child components. In the browser, also opens the WebSocket that keeps
/// the view current.
pub fn provide_live() -> Live {
    let rendered = SharedValue::new(rendered_view).into_inner();
    let live = Live::from_view(rendered);
    provide_context(live);
    #[cfg(feature = "hydrate")]
    Effect::new(move |_| socket::keep_current(live));
    live
}

/// Returns the gateway's view of the cluster, which the server writes into the page. Without a gateway, the view is
/// empty.
fn rendered_view() -> ClusterView {
    #[cfg(feature = "ssr")]
    {
        use std::sync::Arc;

        use wiber_api::service::ClusterService;

        if let Some(service) = use_context::<Arc<dyn ClusterService>>() {
            let mut view = service.view();
            view.keep_newest_trace(RENDERED_TRACE_EVENTS, RENDERED_TRACE_EVENTS / 8);
            view.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
            return view;
        }
    }
    ClusterView::default()
}

impl Live {
    pub fn from_view(view: ClusterView) -> Self {
        Self {
            cells: RwSignal::new(cells_of(&view)),
            records_per_s: RwSignal::new(view.records_per_s),
            cluster_events: RwSignal::new(view.cluster_events.clone()),
            trace: RwSignal::new(TraceMark {
                epoch: 0,
                arrived: view.trace.len() as u64,
            }),
            connection: RwSignal::new(Connection::Rendered),
            paused: RwSignal::new(false),
            now_ms: RwSignal::new(view.at_ms),
            heard_at_ms: RwSignal::new(view.at_ms),
            utc_offset_min: RwSignal::new(0),
            #[cfg(feature = "hydrate")]
            clock_offset_ms: StoredValue::new(None),
            seconds_shown: RwSignal::new(0),
            hidden: RwSignal::new(false),
            trace_readers: RwSignal::new(0),
            players: RwSignal::new(0),
            view: StoredValue::new(view),
        }
    }

    /// Returns an empty view for a player to fill with snapshots. The new view shares the time zone and the tab's
    /// visibility with `self`.
    #[must_use]
    pub fn for_recording(self) -> Self {
        Self {
            connection: RwSignal::new(Connection::Recorded),
            utc_offset_min: self.utc_offset_min,
            hidden: self.hidden,
            ..Self::from_view(ClusterView::default())
        }
    }

    /// Stops the live updates while a player shows a recording: ends any pause, and closes the WebSocket. The updates
    /// resume when the calling effect runs again or is dropped.
    pub fn suspend_updates(self) {
        self.set_paused(false);
        self.players.update(|count| *count += 1);
        on_cleanup(move || {
            self.players.try_update(|count| *count -= 1);
        });
    }

    /// The names of the nodes, in the order of `cluster.yaml`.
    pub fn node_ids(self) -> Vec<String> {
        self.cells
            .with(|cells| cells.iter().map(|cell| cell.id.clone()).collect())
    }

    /// Returns the node `id` as the page shows it now. Returns a default value if there is no such node.
    pub fn node(self, id: &str) -> NodeView {
        self.cell(id).map_or_default(|cell| cell.get())
    }

    /// Returns all nodes as the page shows them now.
    pub fn nodes(self) -> Vec<NodeView> {
        self.cells
            .with(|cells| cells.iter().map(|cell| cell.view.get()).collect())
    }

    /// Returns the highest commit index that a node has reported.
    pub fn commit_index(self) -> Option<u64> {
        let nodes = self.nodes();
        nodes
            .iter()
            .filter_map(|node| Some(node.status.as_ref()?.commit_index))
            .max()
    }

    /// Returns the number of records that the cluster committed in the last second.
    pub fn records_per_s(self) -> f64 {
        self.records_per_s.get()
    }

    /// Returns the events of the list *What happened*, oldest first.
    pub fn cluster_events(self) -> VecDeque<ClusterEvent> {
        self.cluster_events.get()
    }

    /// Returns the count of trace events that have arrived. Subscribers are notified of each new event at once, without
    /// waiting for the next repaint.
    pub fn trace_mark(self) -> TraceMark {
        self.trace.get()
    }

    /// Calls `read` with the current trace events, oldest first. Does not subscribe the caller to later events.
    pub fn with_trace<R>(self, read: impl FnOnce(&VecDeque<TraceEvent>) -> R) -> R {
        self.view.with_value(|view| read(&view.trace))
    }

    /// Asks the gateway to send trace events. The subscription ends when the calling component is removed or the
    /// calling effect runs again.
    pub fn subscribe_to_trace(self) {
        self.trace_readers.update(|count| *count += 1);
        on_cleanup(move || {
            self.trace_readers.try_update(|count| *count -= 1);
        });
    }

    /// Returns for how many seconds the page has been visible, connected and not paused.
    pub fn seconds_shown(self) -> u32 {
        self.seconds_shown.get()
    }

    /// Returns true while the browser tab is hidden. Components then close their WebSockets and stop their timers.
    pub fn hidden(self) -> bool {
        self.hidden.get()
    }

    pub fn connection(self) -> Connection {
        self.connection.get()
    }

    /// Returns true while repainting is paused. During the pause, frames still arrive and update the view.
    pub fn paused(self) -> bool {
        self.paused.get()
    }

    /// Like [`Self::paused`], but the caller is not notified when the value changes. For event handlers.
    pub fn paused_untracked(self) -> bool {
        self.paused.get_untracked()
    }

    /// Pauses repainting, or ends the pause and paints the newest state.
    pub fn set_paused(self, paused: bool) {
        self.paused.set(paused);
        if !paused {
            self.paint();
        }
    }

    /// Returns the current time of the gateway's clock, in milliseconds since the Unix epoch. In the browser, the value
    /// is updated at least once a second.
    pub fn now_ms(self) -> i64 {
        self.now_ms.get()
    }

    /// Returns the time at which the newest frame arrived, by the gateway's clock, in milliseconds since the Unix
    /// epoch.
    pub fn last_frame_at_ms(self) -> i64 {
        self.heard_at_ms.get()
    }

    /// Like [`Self::last_frame_at_ms`], but the caller is not notified when the value changes.
    pub fn last_frame_at_untracked(self) -> i64 {
        self.heard_at_ms.get_untracked()
    }

    /// Returns the time since the newest frame arrived, in milliseconds.
    pub fn age_ms(self) -> i64 {
        (self.now_ms.get() - self.heard_at_ms.get()).max(0)
    }

    /// Formats `at_ms` (milliseconds since the Unix epoch) as a time of day: in UTC on the server, in local time in the
    /// browser.
    pub fn time_of_day(self, at_ms: i64) -> String {
        wiber_api::words::time_of_day(at_ms, self.utc_offset_min.get())
    }

    /// Returns the time zone of [`Self::time_of_day`], in minutes east of UTC.
    pub fn utc_offset_min(self) -> i32 {
        self.utc_offset_min.get()
    }

    pub fn set_utc_offset_min(self, minutes: i32) {
        self.utc_offset_min.set(minutes);
    }

    fn cell(self, id: &str) -> Option<ArcRwSignal<NodeView>> {
        self.cells.with(|cells| {
            cells
                .iter()
                .find(|cell| cell.id == id)
                .map(|cell| cell.view.clone())
        })
    }

    /// Replaces the whole view by `view`, a snapshot from the gateway.
    pub fn apply_snapshot(self, view: ClusterView) {
        self.trace.update(|mark| {
            *mark = TraceMark {
                epoch: mark.epoch.wrapping_add(1),
                arrived: view.trace.len() as u64,
            };
        });
        self.set_clock(view.at_ms);
        self.view.set_value(view);
        if !self.paused.get_untracked() {
            self.paint();
        }
    }

    /// Applies one change from the gateway. Returns an error if an earlier change is missing. The caller must then
    /// request a new snapshot.
    pub fn apply_change(self, seq: u64, at_ms: i64, change: Change) -> Result<(), SequenceGap> {
        let events = change.trace.len() as u64;
        self.view
            .try_update_value(|view| view.apply(seq, at_ms, change))
            .unwrap_or(Err(SequenceGap))?;
        self.set_clock(at_ms);
        if events > 0 {
            self.trace.update(|mark| mark.arrived += events);
        }
        if !self.paused.get_untracked() {
            self.paint();
        }
        Ok(())
    }

    /// Sets the page's estimate of the gateway's clock to `at_ms`, the timestamp of the newest frame.
    fn set_clock(self, at_ms: i64) {
        self.heard_at_ms.set(at_ms);
        self.now_ms.set(at_ms);
    }

    /// Copies the newest view to the signals that components read. Skips unchanged values, so that only changed
    /// components are repainted.
    pub fn paint(self) {
        self.view.with_value(|view| {
            let same_nodes = self.cells.with_untracked(|cells| {
                cells.len() == view.nodes.len()
                    && cells
                        .iter()
                        .zip(&view.nodes)
                        .all(|(cell, node)| cell.id == node.id)
            });
            if same_nodes {
                self.cells.with_untracked(|cells| {
                    for (cell, node) in cells.iter().zip(&view.nodes) {
                        if cell.view.with_untracked(|painted| painted != node) {
                            cell.view.set(node.clone());
                        }
                    }
                });
            } else {
                self.cells.set(cells_of(view));
            }
            if self
                .records_per_s
                .with_untracked(|painted| painted.to_bits() != view.records_per_s.to_bits())
            {
                self.records_per_s.set(view.records_per_s);
            }
            if self
                .cluster_events
                .with_untracked(|painted| *painted != view.cluster_events)
            {
                self.cluster_events.set(view.cluster_events.clone());
            }
        });
    }
}

fn cells_of(view: &ClusterView) -> Vec<NodeCell> {
    view.nodes
        .iter()
        .map(|node| NodeCell {
            id: node.id.clone(),
            view: ArcRwSignal::new(node.clone()),
        })
        .collect()
}
