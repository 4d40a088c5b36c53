//! Connects the gateway's own code as its port for users does: the news change the access of subscriptions, and yield
//! each follower's rows.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use wiber_feeds::{AccessChange, NewsEvent, NewsPage, RoomNews, RoomRows, SubscriptionAccess, follow_news};

use super::Application;
use crate::{
    clients::{Clients, Gateway, LinkFault, library::Program},
    say,
};

/// The links fail only this often, so that they are healthy when the nodes' faults end.
const LINK_FAULTS: usize = 3;

pub(super) struct RoomGateway {
    pub base: Gateway,
    /// The log index up to which all news are dispatched. 0 until the first page, before which no user is admitted.
    pub news_index: watch::Sender<u64>,
    pub rows: Mutex<RoomRows>,
    /// Each follower's news, with the log index at which their page ends. A loss of news drops all senders.
    pub followers: Mutex<BTreeMap<&'static str, mpsc::UnboundedSender<(u64, RoomNews)>>>,
    /// By channel and person.
    subscriptions: Mutex<BTreeMap<(&'static str, &'static str), Weak<SubscriptionAccess>>>,
}

impl RoomGateway {
    pub(super) fn start(clients: &Clients, number: u64) -> Self {
        Self {
            base: Gateway::start(clients, 1 + number),
            news_index: watch::Sender::new(0),
            rows: Mutex::default(),
            followers: Mutex::default(),
            subscriptions: Mutex::default(),
        }
    }

    pub(super) async fn await_news(&self, log_index: u64) {
        // The wait cannot fail, because `self` has the sender.
        drop(
            self.news_index
                .subscribe()
                .wait_for(|index| *index >= log_index)
                .await,
        );
    }

    /// Returns the access of a new subscription, which gets all changes from now on.
    pub(super) fn register(&self, topic: &'static str, person: &'static str) -> Arc<SubscriptionAccess> {
        let access = Arc::default();
        self.subscriptions
            .lock()
            .insert((topic, person), Arc::downgrade(&access));
        access
    }

    fn dispatch(&self, page: &NewsPage) {
        for (&(topic, person), access) in &*self.subscriptions.lock() {
            let Some(access) = access.upgrade() else { continue };
            if page.lost && page.has_rooms {
                access.change(u64::MAX, AccessChange::Unknown);
            }
            for event in page.events.iter().filter(|event| *event.topic == *topic) {
                for (_, change) in
                    AccessChange::of(&event.change).filter(|(whom, _)| whom.is_none_or(|whom| whom == person))
                {
                    access.change(event.log_index, change);
                }
            }
        }
        let (mut rows, mut followers) = (self.rows.lock(), self.followers.lock());
        if page.lost {
            *rows = RoomRows::default();
            followers.clear();
        }
        rows.apply(page, |person, news| {
            if let Some(follower) = followers.get(person) {
                // A follower that has gone needs no news.
                drop(follower.send((page.next.log_index, news)));
            }
        });
        self.news_index.send_replace(page.next.log_index);
    }
}

impl Application {
    pub(super) fn start_gateways(self: &Arc<Self>) {
        for number in 0..self.gateways.len() {
            tokio::spawn(self.clone().break_links(number));
            let app = self.clone();
            tokio::spawn(async move {
                let gateway = &app.gateways[number];
                let tell = |event| {
                    if let NewsEvent::Page(page) = event {
                        let (index, lost) = (page.next.log_index, page.lost);
                        say!(
                            app.program.world(),
                            "news",
                            "{number} reach {index}, lost: {lost}"
                        );
                        gateway.dispatch(&page);
                    }
                };
                let uncounted = |page: &NewsPage| gateway.rows.lock().uncounted(page);
                follow_news(
                    &gateway.base.client,
                    &gateway.base.feeds.witness,
                    || true,
                    uncounted,
                    tell,
                )
                .await;
            });
        }
    }

    async fn break_links(self: Arc<Self>, number: usize) {
        let (Program { clients, dice, .. }, links) = (&self.program, &self.gateways[number].base.links);
        for _ in 0..LINK_FAULTS {
            sleep(dice.duration_between(500, 2_000)).await;
            let fault = dice.pick(&[LinkFault::Cut, LinkFault::Slow]);
            for host in (0..clients.cluster.hosts.len()).filter(|_| dice.permille(600)) {
                say!(
                    self.program.world(),
                    "FAULT",
                    "of gateway {number} at n{}",
                    host + 1
                );
                links.set(host, fault);
            }
            sleep(dice.duration_between(100, 1_300)).await;
            links.heal();
        }
    }
}
