//! The state that all parts of a topic's page share.

use leptos::{prelude::*, wasm_bindgen::JsValue};
use leptos_router::{
    hooks::{use_location, use_navigate},
    location::Url,
};
use wiber_api::words::percent_encode;
use wiber_protocol::line::TopicDetails;

use super::{calendar::Zone, place::TopicPageQuery};
use crate::{
    group::{Groups, use_groups},
    live::{Live, use_live},
    pages,
    reactive::memo,
    rest::{Listing, Loaded, Refresh, load, topic_listing_path},
};

#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) name: StoredValue<String>,
    pub(super) live: Live,
    pub(super) groups: Groups,
    pub(super) listing: Loaded<Listing>,
    /// `None` while loading, and if the topic does not exist.
    pub(super) details: Memo<Option<TopicDetails>>,
    pub(super) place: Memo<TopicPageQuery>,
    /// Like `place`, but without the selected message.
    pub(super) listed: Memo<TopicPageQuery>,
    pub(super) selected: Memo<Option<u64>>,
    pub(super) zone: Memo<Zone>,
    /// The change that the confirmation dialog is showing, or `None` while the dialog is closed.
    pub(super) change: RwSignal<Option<Change>>,
    /// The result of the last change, in words.
    pub(super) changed: RwSignal<String>,
    path: StoredValue<String>,
    navigate: Callback<String>,
}

/// Extracts the topic name from the path of a topic page. Does not use the router's parameters, because the router
/// percent-decodes them more than once.
pub(super) fn name_in(path: &str) -> Option<String> {
    let (parent, name) = path.trim_end_matches('/').rsplit_once('/')?;
    parent.ends_with("/topics").then(|| Url::unescape(name))
}

impl Topic {
    /// Returns the key prefix `$KV.<bucket>.` if the topic is a NATS bucket.
    pub(super) fn bucket_prefix(self) -> Option<String> {
        let prefix = format!("$KV.{}.", self.name.read_value().strip_prefix("KV_")?);
        // Assume that a topic named `KV_...` is a bucket, unless the list of its groups shows that it is a plain topic.
        (!self.groups.is_plain_topic()).then_some(prefix)
    }

    /// Converts the key that the user typed into the record's key. For a bucket, adds the bucket's prefix and rejects
    /// keys that NATS clients cannot read.
    pub(super) fn full_key(self, typed: &str) -> Result<String, String> {
        let Some(prefix) = self.bucket_prefix() else {
            return Ok(typed.to_owned());
        };
        let key = typed.strip_prefix(&prefix).unwrap_or(typed);
        let is_valid = key.split('.').all(|part| {
            !part.is_empty()
                && part
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_/=".contains(&byte))
        });
        is_valid.then(|| prefix + key).ok_or_else(|| "A value in a bucket needs a key of letters, digits and - _ / =, with single dots between them.".to_owned())
    }

    pub(super) fn new(name: String) -> Self {
        let (live, location, navigate) = (use_live(), use_location(), use_navigate());
        let (path, name) = (StoredValue::new(pages::topic(&name)), StoredValue::new(name));
        let listing = load::<Listing>(Refresh::Seconds(1), move || topic_listing_path(&name.get_value()));
        let is_here = move || name_in(&location.pathname.get()) == Some(name.get_value());
        let place = Memo::new(move |old: Option<&TopicPageQuery>| match (is_here(), old) {
            (false, Some(old)) => old.clone(),
            _ => TopicPageQuery::parse(&location.search.get(), untrack(|| live.now_ms())),
        });
        let topic = Self {
            name,
            live,
            groups: use_groups(memo(move || name.get_value())),
            listing,
            details: memo(move || {
                let (listing, name) = (listing.value.read(), name.get_value());
                listing
                    .as_ref()?
                    .topics
                    .iter()
                    .find(|topic| topic.topic == name)
                    .cloned()
            }),
            place,
            listed: memo(move || place.get().with_selection(None)),
            selected: memo(move || place.read().offset),
            zone: memo(move || Zone(live.utc_offset_min())),
            change: RwSignal::new(None),
            changed: RwSignal::default(),
            path,
            navigate: Callback::new(move |url: String| {
                navigate(&url, pages::no_scroll_options());
            }),
        };
        if name.read_value().contains(['%', '\\']) {
            topic.keep_address_encoded();
        }
        topic
    }

    /// Writes the correctly encoded URL back into the address bar. After a click on a link, the router writes `%25` as
    /// `%`, so the URL would name another topic.
    fn keep_address_encoded(self) {
        Effect::new(move |_| {
            let url = self.href(&self.place.get());
            request_animation_frame(move || {
                if let (false, Ok(history)) = (self.name.is_disposed(), window().history()) {
                    // Ignore the error: browsers refuse this call only when it is made too often.
                    let _ = history.replace_state_with_url(&JsValue::UNDEFINED, "", Some(&url));
                }
            });
        });
    }

    /// Returns whether the cluster has answered that there is no such topic.
    pub(super) fn is_unknown(self) -> bool {
        self.listing.value.read().is_some() && self.details.read().is_none()
    }

    pub(super) fn href(self, place: &TopicPageQuery) -> String {
        self.path.get_value() + &place.query()
    }

    /// Returns a link to the same list, with the message at `offset` selected.
    pub(super) fn href_selecting(self, offset: Option<u64>) -> String {
        self.href(&self.listed.get().with_selection(offset))
    }

    pub(super) fn navigate_to(self, place: &TopicPageQuery) {
        if *place != self.place.get_untracked() {
            self.navigate.run(self.href(place));
        }
    }

    /// Returns the topic's path in the REST API, followed by `rest`.
    pub(super) fn api_path(self, rest: &str) -> String {
        format!("/api/topics/{}{rest}", percent_encode(&self.name.get_value()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Settings,
    Purge,
    Delete,
}
