//! Lets concurrent strong reads share a read index.
//!
//! A read may only use a *round* that begins after the read has arrived. So reads gather for the next round while an
//! earlier one runs. A round that is slow, because the nodes are far apart or the leader is gone, does not hold up the next.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};
use wiber_state::mutant::{self, Mutant};

use super::ReadIndexError;
use crate::{
    platform::runtime,
    replica::{ReadRound, Replica},
};

/// A round waits at most this long for the end of the previous one.
const MAX_GATHERING: Duration = Duration::from_millis(2);

impl Replica {
    /// Like [`Self::await_read_index`], but concurrent callers ask the majority together.
    pub(crate) async fn await_shared_read_index(self: &Arc<Self>) -> Result<(), ReadIndexError> {
        let mut round = self.join_round();
        let result = round
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|result| result.clone());
        result.unwrap_or_else(|| Err(ReadIndexError::Failed("this node is stopping".to_owned())))
    }

    fn join_round(self: &Arc<Self>) -> ReadRound {
        let mut newest = self.read_round.lock();
        if let Some((round, has_begun)) = &*newest
            && (!has_begun || mutant::is_broken(Mutant::ReadJoinsRunningRound) && round.borrow().is_none())
        {
            return round.clone();
        }
        let ((result, round), replica) = (watch::channel(None), self.clone());
        let previous = newest.replace((round.clone(), false));
        runtime::spawn(async move {
            if let Some((mut previous, _)) = previous {
                // The round begins in any case, so neither the result nor a timeout matters.
                drop(timeout(MAX_GATHERING, previous.wait_for(Option::is_some)).await);
            }
            if let Some((_, has_begun)) = &mut *replica.read_round.lock() {
                *has_begun = true;
            }
            result.send_replace(Some(replica.await_read_index().await));
        });
        round
    }
}
