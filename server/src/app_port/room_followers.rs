//! The users who follow their news at this gateway. All sockets of a user share that user's [rows](RoomRows).

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use wiber_feeds::{NewsPage, RoomNews, RoomRows};
use wiber_protocol::chat::{calls::UnreadQuery, labels::PersonalRows};

use super::news::{PersonalNews, tell_of_conversations};

#[derive(Clone, Default)]
pub(super) struct RoomFollowers(Arc<Mutex<Followers>>);

#[derive(Default)]
struct Followers {
    by_name: HashMap<String, Weak<RoomFollower>>,
    rows: RoomRows,
}

/// Keeps a user's rows until it is dropped.
pub(crate) struct RoomFollower {
    all: RoomFollowers,
    name: String,
    pub loaded: OnceCell<()>,
}

impl RoomFollowers {
    pub(super) fn follow(&self, name: &str) -> Arc<RoomFollower> {
        let mut all = self.0.lock();
        all.by_name.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let follower = Arc::new(RoomFollower {
                all: self.clone(),
                name: name.to_owned(),
                loaded: OnceCell::new(),
            });
            all.by_name.insert(name.to_owned(), Arc::downgrade(&follower));
            // An earlier follower of this name may not have been dropped yet.
            all.rows.unfollow(name);
            all.rows.follow(name);
            follower
        })
    }

    /// After a loss of news, all users subscribe again, and load their rows anew. Call this before telling them so.
    pub(super) fn forget_all(&self) {
        *self.0.lock() = Followers::default();
    }

    pub(super) fn uncounted(&self, page: &NewsPage) -> Vec<UnreadQuery> {
        self.0.lock().rows.uncounted(page)
    }

    /// Calls `tell` with each user's news of rooms and of labels.
    pub(super) fn apply(&self, page: &NewsPage, tell: impl FnMut(&str, RoomNews)) {
        self.0.lock().rows.apply(page, tell);
    }

    /// Calls `tell` with each user whose conversation has changed, and a function that makes their news. Call this after
    /// [`Self::apply`].
    pub(super) fn tell_of_conversations(
        &self,
        page: &NewsPage,
        mut tell: impl FnMut(&str, &dyn Fn() -> PersonalNews),
    ) {
        let all = self.0.lock();
        tell_of_conversations(page, |user, news| {
            tell(user, &|| {
                let mut news = news();
                if let Some(row) = &mut news.row {
                    all.rows.label(page, user, row);
                }
                news
            });
        });
    }
}

impl RoomFollower {
    fn is_listed(&self, all: &Followers) -> bool {
        all.by_name
            .get(&self.name)
            .is_some_and(|listed| std::ptr::eq(listed.as_ptr(), self))
    }

    pub(super) fn load(&self, rows: PersonalRows, is_last_page: bool) {
        let mut all = self.all.0.lock();
        if self.is_listed(&all) {
            all.rows.load_settings(&self.name, rows.settings);
            all.rows.load(&self.name, rows.participations, is_last_page);
        }
    }
}

impl Drop for RoomFollower {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if self.is_listed(&all) {
            all.by_name.remove(&self.name);
            all.rows.unfollow(&self.name);
        }
    }
}
