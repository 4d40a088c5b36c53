//! Follows the news of all conversations and the removals of users, and says when they are not current.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};
use wiber_client::{
    Client,
    calls::{CallError, NewsCursor},
    witness::{Audit, AuditStep, Witness},
};
use wiber_protocol::chat::{calls::Changes, conversation::MAX_AT_ONCE};

/// The news of a gateway without users are batched for this long.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub enum NewsEvent {
    Page(Changes),
    /// A request has failed, and is repeated.
    Failed(CallError),
    /// `true` if the news have become [stale](wiber_client::witness::STALE_AFTER), and `false` if they are current again.
    Stale(bool),
    /// The cluster was rewound. The next page reports a loss, and is followed by all removals that still hold.
    Rewound,
}

/// Passes all events to `tell`, which must not block. The pages have the rows of lists while the gateway `has_users`.
/// Never returns.
pub async fn follow_news(
    client: &Client,
    witness: &Witness,
    has_users: impl Fn() -> bool + Sync,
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
                client.next_changes(&mut cursor, &has_users).await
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
