//! Stores the trace events of all nodes. Uses them to reconstruct the path of one message, or the steps of one
//! election. Does no I/O and reads no clock.

mod archive;
mod election;
mod exchange;
mod message;
mod replay;
mod roster;
#[cfg(test)]
mod script;

use std::sync::Arc;

use wiber_protocol::event::TraceEvent;

pub(crate) use self::{
    archive::{Archive, TracePage},
    message::TracedMessage,
    replay::{Act, Effect, RecordedNodes, Subject},
};

/// A copy of a part of the archive. It can be searched without holding the archive's lock.
pub(crate) struct TraceExcerpt {
    events: Vec<Arc<TraceEvent>>,
    roster: roster::Roster,
}

impl TraceExcerpt {
    fn events(&self) -> Vec<&TraceEvent> {
        self.events.iter().map(Arc::as_ref).collect()
    }
}
