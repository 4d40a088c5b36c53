//! Follows the news of all conversations and the removals of users, and says when they are not current.

use std::{pin::pin, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};
use wiber_client::{
    Client,
    calls::{CallError, NewsCursor},
    witness::{Audit, AuditStep, Witness},
};
use wiber_protocol::chat::{
    calls::{Request, Response, UnreadQuery},
    conversation::MAX_AT_ONCE,
};

use crate::room_news::{Counted, NewsPage};

/// The news of a gateway without users are batched for this long.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// All news wait for the counts of a page, at most this long.
const COUNT_TIMEOUT: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub enum NewsEvent {
    Page(NewsPage),
    /// A request has failed, and is repeated.
    Failed(CallError),
    /// `true` if the news have become [stale](wiber_client::witness::STALE_AFTER), and `false` if they are current again.
    Stale(bool),
    /// The cluster was rewound. The next page reports a loss, and is followed by all removals that still hold.
    Rewound,
}

/// Has a node make the counts that `page` needs. Without an answer, the news of those people have no row.
async fn add_counts(
    client: &Client,
    page: &mut NewsPage,
    uncounted: &(impl Fn(&NewsPage) -> Vec<UnreadQuery> + Sync),
) {
    let until = Instant::now() + COUNT_TIMEOUT;
    // Users can begin to follow their news meanwhile.
    while let queries = uncounted(page)
        && !queries.is_empty()
    {
        let ask = async |query: &UnreadQuery| {
            Box::pin(client.call(Request::Unread(query.clone()), until, &mut 0, Response::unread)).await
        };
        let answers = match try_join_all(queries.iter().map(&ask)).await {
            Ok(answers) => answers,
            Err(error) => {
                return tracing::debug!(
                    "some news have no row, because no node has counted what is unread: {error}"
                );
            }
        };
        for (query, counts) in queries.into_iter().zip(answers) {
            for ((person, read), unread) in query.markers.into_iter().zip(counts) {
                page.counts.insert(
                    (query.room.clone(), person),
                    Counted {
                        read,
                        end: query.end,
                        unread,
                    },
                );
            }
        }
    }
}

/// Passes all events to `tell`, which must not block. The pages have the rows of lists while the gateway `has_users`.
/// `uncounted` is [`crate::RoomRows::uncounted`]. Never returns.
pub async fn follow_news(
    client: &Client,
    witness: &Witness,
    has_users: impl Fn() -> bool + Sync,
    uncounted: impl Fn(&NewsPage) -> Vec<UnreadQuery> + Sync,
    mut tell: impl FnMut(NewsEvent) + Send,
) {
    let (mut cursor, mut rewinds) = (NewsCursor::default(), witness.rewinds().count);
    let (mut audit, mut is_stale, mut pause) = (Audit::new(witness, Instant::now()), false, None);
    let mut review_due = pin!(sleep_until(audit.due_at()));
    let mut rewound = Box::pin(witness.await_rewind(rewinds));
    loop {
        let mut tell_staleness = |audit: &Audit, tell: &mut dyn FnMut(NewsEvent)| {
            if is_stale != audit.is_stale(Instant::now()) {
                is_stale = !is_stale;
                tell(NewsEvent::Stale(is_stale));
            }
        };
        let mut must_move = false;
        let next = {
            let mut asking = pin!(async {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                let mut page = client.next_changes(&mut cursor, &has_users).await?.into();
                add_counts(client, &mut page, &uncounted).await;
                Ok(page)
            });
            loop {
                tokio::select! {
                    biased;
                    () = &mut rewound => break None,
                    () = &mut review_due => {
                        // There is no need to ask, because each page says how far it goes.
                        must_move |= matches!(audit.review(Instant::now()), Some(AuditStep::Move(_)));
                        tell_staleness(&audit, &mut tell);
                        review_due.as_mut().reset(audit.due_at());
                    }
                    next = &mut asking => break Some(next),
                }
            }
        };
        if must_move {
            client.move_news(&mut cursor);
        }
        match next {
            Some(Ok(page)) => {
                let may_have_more_removals = page.removals.len() >= MAX_AT_ONCE;
                let is_whole = !(may_have_more_removals || page.lost);
                tell(NewsEvent::Page(page));
                if let Some((cluster, log_index)) = cursor.place().filter(|_| is_whole) {
                    witness.note_seen(cluster, rewinds, log_index);
                    audit.reach(log_index, Instant::now());
                    tell_staleness(&audit, &mut tell);
                }
                pause = (!has_users()).then_some(BATCH_INTERVAL);
            }
            Some(Err(error)) => {
                tell(NewsEvent::Failed(error));
                pause = Some(RETRY_PAUSE);
            }
            None => {
                rewinds = witness.rewinds().count;
                rewound.set(witness.await_rewind(rewinds));
                cursor.lose();
                tell(NewsEvent::Rewound);
            }
        }
    }
}
