//! Carries out a pull.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::{
    rpc::PublishOutcome,
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::Key;

use super::{GroupRefusal, Groups};
use crate::{
    delivery::{Pulled, pulls::Prospect},
    replica::Replica,
};

/// A pull searches for this long even if it does not wait. A filter may have to pass many records.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The pause after a commit that delivered nothing. This node's state may be behind, or its clock ahead.
const EMPTY_PAUSE: Duration = Duration::from_millis(2);

impl Groups<'_> {
    /// Takes up to `max` records. If there are none, waits for some until `give_up` completes, and then returns `None`.
    pub async fn pull(
        self,
        replica: &Arc<Replica>,
        key: &Key,
        max: u64,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<Pulled>, GroupRefusal> {
        let (mut changed, mut give_up) = (replica.watch_topic(&key.topic), pin!(give_up));
        if !matches!(replica.prospect(key), Prospect::Worthwhile) {
            // An empty answer must not come from a node that is behind.
            replica.await_read_index().await?;
        }
        if let Ok(pulled) = self.try_pull(replica, key, max).await? {
            return Ok(Some(pulled));
        }
        let turns = self.0.pull_turns.of(key);
        let _turn = tokio::select! {
            biased;
            () = &mut give_up => return Ok(None),
            turn = turns.acquire() => turn,
        };
        loop {
            changed.mark_unchanged();
            let time = match self.try_pull(replica, key, max).await? {
                Ok(pulled) => return Ok(Some(pulled)),
                Err(time) => time.clamp(EMPTY_PAUSE, SEARCH_TIME),
            };
            // Without pending records, nothing but its own keys and requests concerns a group.
            let idle = replica
                .state
                .read()
                .consumers
                .get(key)
                .filter(|group| group.pending_count() == 0)
                .map(|group| group.definition.clone());
            let narrow = idle
                .filter(|definition| !definition.filters.is_empty())
                .map(|definition| replica.watch_subjects(key, &definition.filters));
            let mut narrow = narrow.filter(|_| matches!(changed.has_changed(), Ok(false)));
            let changed = narrow.as_mut().map_or(&mut changed, |narrow| &mut narrow.changed);
            tokio::select! {
                biased;
                () = &mut give_up => return Ok(None),
                _ = changed.changed() => {}
                () = sleep(time) => {}
            }
        }
    }

    /// Returns the records that are there now, or else the time for which there will be none unless the topic changes.
    async fn try_pull(
        self,
        replica: &Arc<Replica>,
        key: &Key,
        max: u64,
    ) -> Result<Result<Pulled, Duration>, GroupRefusal> {
        let until = Instant::now() + SEARCH_TIME;
        while Instant::now() < until {
            match replica.prospect(key) {
                Prospect::NoSuchGroup => return Err(GroupRefusal::Refused(PublishOutcome::NoSuchGroup)),
                Prospect::Nothing(time) => return Ok(Err(time)),
                Prospect::Worthwhile => {}
            }
            let mut pulled = Pulled::new(replica, key);
            pulled.may_hold = true;
            let outcome = self
                .change(
                    key,
                    WorkAction::Pull {
                        token: pulled.token,
                        max,
                    },
                )
                .await;
            pulled.may_hold = matches!(outcome, Ok(WorkOutcome::Done(1..)) | Err(GroupRefusal::Unknown));
            if outcome? != WorkOutcome::Done(0) && pulled.read().await? {
                return Ok(Ok(pulled));
            }
            sleep(EMPTY_PAUSE).await;
        }
        Ok(Err(Duration::ZERO))
    }
}
