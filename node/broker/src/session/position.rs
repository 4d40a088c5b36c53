//! Tells a gateway where the log ends, and whether it still has the history that the gateway knows.

use wiber_protocol::{position::PositionLine, rpc::LogMark};
use wiber_state::mutant::{self, Mutant};

use super::{AccessError, Session};
use crate::{
    history::compare::{is_same, to_message},
    replica::Replica,
};

impl Session {
    /// Answers `POSITION` with a strong read. Marks need the right to read all topics, because they are hashes of them.
    pub async fn position(&self, known: Option<LogMark>) -> Result<PositionLine, AccessError> {
        let replica = if mutant::is_broken(Mutant::PositionWithoutMajority) {
            self.local_replica().await?
        } else {
            self.strong_replica().await?
        };
        let mut line = PositionLine {
            log_index: replica.applied_index(),
            now_us: self.now_us(),
            has_diverged: false,
            mark: None,
        };
        if self.rights.check_follow(">").is_ok() {
            (line.has_diverged, line.mark) = compare(&replica, known, line.log_index).await;
        }
        Ok(line)
    }

    /// Returns the index of the last entry whose records this node's subscriptions were woken for.
    pub fn announced_index(&self) -> u64 {
        (self.broker.replica.get()).map_or(0, |replica| replica.announced_index())
    }
}

/// Returns whether the log differs from `known`, and its mark at `newest`. Gives no new mark while `known` cannot be
/// compared yet, so that the client asks about it again.
async fn compare(replica: &Replica, known: Option<LogMark>, newest: u64) -> (bool, Option<LogMark>) {
    let mut at = vec![known.map_or(newest, |known| known.log_id.index), newest];
    at.dedup();
    let marks = replica.histories.marks(at).await;
    let Ok(marks) = marks.inspect_err(|error| tracing::debug!("cannot compare a gateway's mark: {error}"))
    else {
        return (false, None);
    };
    let (first, last) = (marks[0], marks[marks.len() - 1]);
    let pair = known.zip(first);
    let has_diverged = pair.is_some_and(|(known, own)| is_same(&own, &known) == Some(false))
        && !mutant::is_broken(Mutant::PositionIgnoresHistory);
    let mark = last.filter(|last| known.is_none_or(|known| known.log_id.index <= last.index));
    (has_diverged, mark.as_ref().map(to_message))
}
