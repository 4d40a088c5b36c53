//! Finds the stream of a subject.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use wiber_protocol::pattern::PatternMap;
use wiber_state::Streams;

use super::{config::StreamConfig, stream_target::StreamTarget};
use crate::replica::Replica;

/// The streams by subject and by name.
#[derive(Default)]
pub(crate) struct Routes {
    /// The value of [`Streams::streams_revision`] when the routes were built.
    pub revision: u64,
    by_subject: PatternMap<Option<Arc<StreamTarget>>>,
    /// Maps each stream's name to `(revision of the stream, target)`.
    by_name: BTreeMap<Arc<str>, (u64, Arc<StreamTarget>)>,
}

impl Routes {
    fn updated(&self, streams: &Streams) -> Self {
        let mut routes = Self {
            revision: streams.streams_revision,
            ..Self::default()
        };
        for (name, stream) in streams.iter() {
            let target = match self.by_name.get(name) {
                Some((revision, target)) if *revision == stream.revision => target.clone(),
                _ => Arc::new(StreamTarget::new(
                    name.clone(),
                    StreamConfig::from_definition(&stream.definition),
                    stream.definition.subjects.clone(),
                )),
            };
            for subject in &target.subjects {
                routes.by_subject.change(subject, |known| {
                    *known = Some(target.clone());
                    true
                });
            }
            routes.by_name.insert(name.clone(), (stream.revision, target));
        }
        routes
    }

    pub(crate) fn stream_for_subject(&self, subject: &str) -> Option<&Arc<StreamTarget>> {
        self.by_subject.matching(subject).flatten().next()
    }

    pub(crate) fn stream_by_name(&self, stream: &str) -> Option<&Arc<StreamTarget>> {
        self.by_name.get(stream).map(|(_, target)| target)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<StreamTarget>> {
        self.by_name.values().map(|(_, target)| target)
    }
}

/// Caches the table that maps subjects to streams, until a stream changes.
#[derive(Default)]
pub(crate) struct RouteCache(Mutex<Arc<Routes>>);

impl RouteCache {
    /// Returns the routes, and rebuilds them first if a stream has changed. The caller must not hold the state's lock.
    pub(crate) fn current(&self, replica: &Replica) -> Arc<Routes> {
        let (mut routes, state) = (self.0.lock(), replica.state());
        if state.streams.streams_revision != routes.revision {
            *routes = Arc::new(routes.updated(&state.streams));
        }
        routes.clone()
    }
}
