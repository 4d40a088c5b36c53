//! The state that the components of the timeline share: the user's choices, the events and the current figure.
//!
//! While the timeline is live, its events come from the live view's trace. Pausing saves a copy of that trace. For any
//! other time, the events are loaded from the gateway. In a recording, all events come from the shown frame.

use leptos::prelude::*;
use wiber_api::view::NodeView;
use wiber_protocol::event::TraceEvent;

use super::{
    address::{Address, Moment},
    drawing::{Size, draw, visible_events},
    figure::Figure,
    history::{History, request},
    hit::Target,
    lanes::{Lane, names},
    trace::EventId,
    window,
};
use crate::{
    live::{Live, use_live},
    past::is_in_recording,
    reactive::memo,
    rest::{Loaded, Refresh, load},
};

/// The width of the diagram that the server renders. It fills a window of 1,440 pixels.
const SERVER_RENDERED_WIDTH_PX: i64 = 1_260;

#[derive(Clone, Copy)]
pub struct State {
    live: StoredValue<Live>,
    pub is_small: bool,
    pub is_recorded: bool,
    pub address: RwSignal<Address>,
    /// A throttled copy of `address`, used for the URL and for the request to the gateway. It lags behind `address`
    /// while the user moves the diagram.
    pub settled: RwSignal<Address>,
    /// Whether the last change only moved the diagram. Consecutive moves share one entry of the browser's history.
    pub is_moving: StoredValue<bool>,
    pub is_live: Memo<bool>,
    pub width: RwSignal<i64>,
    /// The event or arrow at the pointer.
    pub pointed: RwSignal<Option<Target>>,
    pub history: Loaded<History>,
    pause: RwSignal<Pause>,
    pub lanes: Memo<Vec<Lane>>,
    pub figure: RwSignal<Figure>,
    /// True if the figure is painted on the canvas, false if it is shown as an SVG image.
    pub is_on_canvas: RwSignal<bool>,
}

/// The events and the nodes as they were when the timeline was last paused.
#[derive(Default)]
struct Pause {
    events: Vec<TraceEvent>,
    lanes: Vec<Lane>,
    /// The gateway request that would load the events of the paused moment. It is never sent, because `events` already
    /// has them.
    request: String,
}

impl State {
    pub fn new(is_small: bool, first: Address) -> Self {
        let live = use_live();
        let (address, settled) = (RwSignal::new(first.clone()), RwSignal::new(first));
        let pause = RwSignal::new(Pause::default());
        let needed = move || Some(request(&settled.read())).filter(|path| *path != pause.read().request);
        let state = Self {
            live: StoredValue::new(live),
            is_small,
            is_recorded: is_in_recording(),
            address,
            settled,
            is_moving: StoredValue::new(false),
            is_live: memo(move || address.read().at.is_none()),
            width: RwSignal::new(SERVER_RENDERED_WIDTH_PX),
            pointed: RwSignal::new(None),
            history: load(Refresh::Never, move || needed().unwrap_or_default()),
            pause,
            lanes: memo(move || live.nodes().into_iter().map(lane_of).collect()),
            figure: RwSignal::new(Figure::default()),
            is_on_canvas: RwSignal::new(false),
        };
        state.redraw();
        state
    }

    pub fn live(self) -> Live {
        self.live.get_value()
    }

    /// Returns whether this timeline stores its state in the page's URL.
    pub fn has_url(self) -> bool {
        !self.is_recorded
    }

    pub fn redraw(self) {
        let size = Size {
            width: self.width.get_untracked(),
            compact: self.is_small,
        };
        let figure = self.with_events(&|known, lanes, address| draw(known, lanes, address, size));
        if *self.figure.read_untracked() != figure {
            self.figure.set(figure);
        }
    }

    /// Calls `read` with the known events in the order of time, and with their lanes.
    fn with_events<R>(self, read: &impl Fn(&[&TraceEvent], &[Lane], &Address) -> R) -> R {
        let (address, pause) = (self.address.read_untracked(), self.pause.read_untracked());
        let (figure, lanes) = (self.figure.read_untracked(), self.lanes.get_untracked());
        match (address.at, &*self.history.value.read_untracked()) {
            _ if self.is_recorded => self
                .live()
                .with_trace(|trace| read(&window::ordered_live_events(trace), &lanes, &address)),
            (Some(_), Some(history)) => {
                let known = window::by_time(history.events.iter().collect());
                read(&known, &untrack(|| self.past_lanes()), &address)
            }
            (Some(_), None) => {
                let lanes = if pause.lanes.is_empty() {
                    &lanes
                } else {
                    &pause.lanes
                };
                read(&pause.events.iter().collect::<Vec<_>>(), lanes, &address)
            }
            (None, _) => self.live().with_trace(|trace| {
                // The trace is empty until the WebSocket has resent it. Meanwhile, keep drawing the events of the
                // previous figure.
                let known = if trace.is_empty() {
                    figure.events().collect()
                } else {
                    window::ordered_live_events(trace)
                };
                read(&known, &lanes, &address)
            }),
        }
    }

    /// Returns the timeline's lanes, one per node, for showing a past moment. They omit the nodes' current states, so
    /// that only the events are drawn.
    fn past_lanes(self) -> Vec<Lane> {
        let is_thinned = self.is_thinned();
        let past = |lane| Lane {
            role: None,
            alive: true,
            is_outside: false,
            is_thinned,
            ..lane
        };
        self.lanes.get().into_iter().map(past).collect()
    }

    /// Returns whether the gateway has kept only some of the events at the time that the timeline shows.
    pub fn is_thinned(self) -> bool {
        let before_us = self.history.read(|history| history.thinned_before_us);
        self.address.read().at.is_some_and(|at| Some(at.us()) < before_us)
    }

    /// Returns the pairs of Raft id and node name.
    pub fn names(self) -> Vec<(String, String)> {
        names(&self.lanes.read_untracked())
    }

    /// Changes the timeline's state in the URL, and adds an entry to the browser's history.
    pub fn change(self, change: &dyn Fn(&mut Address)) {
        self.is_moving.set_value(false);
        change(&mut self.address.write());
        self.settled.set(self.address.get_untracked());
    }

    pub fn pause(self) {
        if self.is_live.get_untracked() {
            self.pin_to_drawn_events();
            self.change(&|_| ());
        }
    }

    /// Pauses the timeline on its current picture. Stores the shown time and the selected event in `address`, from
    /// which the URL is built.
    fn pin_to_drawn_events(self) {
        let (mut address, figure) = (self.address.get_untracked(), self.figure.read_untracked());
        let (live, was_live) = (self.live(), address.at.is_none());
        let us = address.at.map(Moment::us).or(figure.middle_us());
        address.at = Some(Moment::Exact {
            us: us.unwrap_or(live.last_frame_at_untracked() * 1_000),
        });
        address.selected = figure.selected.as_ref().map(EventId::from_event);
        if was_live && let Some(last) = figure.spots.last() {
            // Leave out the events that arrived after the last redraw, because they would change the paused picture.
            // Events that the filter hides cannot change it, so they stay.
            let is_seen = |event: &&TraceEvent| {
                event.corrected_us <= last.event.corrected_us || !address.filter.allows(event)
            };
            let events = live.with_trace(|trace| {
                let events = trace.iter().filter(is_seen).chain(figure.events());
                window::by_time(events.collect()).into_iter().cloned().collect()
            });
            self.pause.set(Pause {
                events,
                lanes: self.lanes.get_untracked(),
                request: request(&address),
            });
        }
        self.address.set(address);
    }

    /// Ends the pause of the timeline and of the whole page.
    pub fn go_live(self) {
        self.change(&|address| (address.at, address.selected) = (None, None));
        if self.live().paused_untracked() {
            self.live().set_paused(false);
        }
    }

    /// Pauses the timeline and selects the event `id`. `None` clears the selection.
    pub fn select(self, id: Option<&EventId>) {
        self.pin_to_drawn_events();
        self.change(&|address| address.selected = id.cloned());
    }

    /// Moves the diagram to the cluster time `us` and selects the event `id`. `None` clears the selection.
    pub fn move_to(self, us: i64, id: Option<EventId>) {
        self.pin_to_drawn_events();
        let mut address = self.address.write();
        (address.at, address.selected) = (Some(Moment::Exact { us }), id);
    }

    /// Pans the diagram by `events` events. A negative number pans towards the past.
    pub fn pan(self, events: isize) {
        let Some(middle_us) = self.figure.read_untracked().middle_us() else {
            return;
        };
        self.pin_to_drawn_events();
        if let Some(event) = self.event_from(&|event| event.corrected_us >= middle_us, events) {
            self.move_to(event.corrected_us, self.address.get_untracked().selected);
        }
    }

    /// Moves the selection by a number of events. Without a selection, selects the newest drawn event.
    pub fn step(self, events: isize) {
        self.pin_to_drawn_events();
        let (address, figure) = (self.address.get_untracked(), self.figure.read_untracked());
        let next = address
            .selected
            .and_then(|id| self.event_from(&|event| id.identifies(event), events));
        if let Some(event) = next.as_ref().or(figure.events().last()) {
            let id = EventId::from_event(event);
            let unmoved = address.at.filter(|_| figure.event_position(&id).is_some());
            self.move_to(unmoved.map_or(event.corrected_us, Moment::us), Some(id));
        }
    }

    /// Finds the first visible event that matches `is_start`, and returns the visible event `steps` positions after it.
    /// The result is clamped to the first and the last event.
    fn event_from(self, is_start: &dyn Fn(&TraceEvent) -> bool, steps: isize) -> Option<TraceEvent> {
        self.with_events(&|known, lanes, address| {
            let events = visible_events(known, lanes, address);
            let start = events.iter().position(|event| is_start(event))?;
            Some(events[start.saturating_add_signed(steps).min(events.len() - 1)].clone())
        })
    }
}

fn lane_of(node: NodeView) -> Lane {
    Lane {
        raft_id: node.status.as_ref().map(|status| status.raft_id.to_string()),
        role: node.live_role(),
        alive: node.live,
        is_outside: node.live && !node.takes_part(),
        is_thinned: false,
        name: node.id,
    }
}
