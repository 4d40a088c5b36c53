//! Finds the stream of a subject.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::pattern::PatternMap;
use wiber_state::Streams;

use super::{JetStream, config::StreamConfig, publish::Target};

#[derive(Default)]
pub(super) struct Routes {
    /// The [`Streams::streams_revision`] that the routes show.
    revision: u64,
    by_subject: PatternMap<Option<Arc<Target>>>,
    /// Each stream with its revision.
    by_name: BTreeMap<Arc<str>, (u64, Arc<Target>)>,
}

impl Routes {
    fn updated(&self, streams: &Streams, domain: Option<&str>) -> Self {
        let mut routes = Self {
            revision: streams.streams_revision,
            ..Self::default()
        };
        for (name, stream) in streams.iter() {
            let target = match self.by_name.get(name) {
                Some((revision, target)) if *revision == stream.revision => target.clone(),
                _ => Arc::new(Target::new(
                    name.clone(),
                    StreamConfig::stored(&stream.definition),
                    stream.definition.subjects.clone(),
                    domain,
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

    pub(super) fn storing(&self, subject: &str) -> Option<&Arc<Target>> {
        self.by_subject.matching(subject).flatten().next()
    }

    pub(super) fn named(&self, stream: &str) -> Option<&Arc<Target>> {
        self.by_name.get(stream).map(|(_, target)| target)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Target>> {
        self.by_name.values().map(|(_, target)| target)
    }
}

impl JetStream {
    /// Returns the current routes. The caller must hold no lock of the state or the router.
    pub(super) fn routes(&self) -> Arc<Routes> {
        let mut routes = self.routes.lock();
        if let Some(replica) = self
            .broker
            .replica()
            .filter(|replica| replica.state().streams.streams_revision != routes.revision)
        {
            *routes = Arc::new(routes.updated(&replica.state().streams, self.domain.as_deref()));
            let mut stored = PatternMap::default();
            for (subject, _) in routes.by_subject.iter() {
                stored.change(subject, |()| true);
            }
            self.hub.router.lock().stored = stored;
            self.hub.subscribed.notify_waiters();
            self.has_streams.cancel();
        }
        routes.clone()
    }
}
