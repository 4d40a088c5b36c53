//! Parses and checks the settings of a group.

use std::str::FromStr;

use super::LineError;
use crate::{
    pattern::Pattern,
    record::MAX_KEY_BYTES,
    work::{
        ACK_TIMEOUT_MS, GroupChanges, MAX_BACKOFF_STEPS, MAX_DELAY_MS, MAX_DELIVERIES, OnExhausted, Order,
    },
};

const BAD_TIMEOUT: LineError = LineError::Usage("the ack timeout is 100 to 86400000 milliseconds");
const BAD_DELIVERIES: LineError = LineError::Usage("the maximum of deliveries is 1 to 1000000");
const BAD_BACKOFF: LineError =
    LineError::Usage("a backoff is a list of up to 32 delays, each from 0 to 2592000000 milliseconds");
const BAD_KEYS: LineError =
    LineError::Usage("the keys of a group are a pattern of 1 to 256 bytes, in which > must be the last part");

impl FromStr for Order {
    type Err = LineError;

    fn from_str(word: &str) -> Result<Self, LineError> {
        match word {
            "none" => Ok(Self::None),
            "key" => Ok(Self::Key),
            _ => Err(LineError::Usage("the order is key or none")),
        }
    }
}

impl FromStr for OnExhausted {
    type Err = LineError;

    fn from_str(word: &str) -> Result<Self, LineError> {
        match word {
            "dead_letter" => Ok(Self::DeadLetter),
            "hold" => Ok(Self::Hold),
            _ => Err(LineError::Usage("on_exhausted is dead_letter or hold")),
        }
    }
}

impl GroupChanges {
    /// Checks the range of each setting.
    pub fn check(&self) -> Result<(), LineError> {
        let is_pattern =
            |keys: &String| (1..=MAX_KEY_BYTES).contains(&keys.len()) && Pattern::new(keys).is_ok();
        let is_backoff =
            |list: &Vec<u64>| list.len() <= MAX_BACKOFF_STEPS && list.iter().all(|ms| *ms <= MAX_DELAY_MS);
        let checks = [
            (
                self.ack_timeout_ms.is_none_or(|ms| ACK_TIMEOUT_MS.contains(&ms)),
                BAD_TIMEOUT,
            ),
            (
                self.max_deliveries
                    .is_none_or(|max| MAX_DELIVERIES.contains(&max)),
                BAD_DELIVERIES,
            ),
            (self.backoff_ms.as_ref().is_none_or(is_backoff), BAD_BACKOFF),
            (self.keys.as_ref().is_none_or(is_pattern), BAD_KEYS),
        ];
        let wrong = checks.into_iter().find(|(is_right, _)| !is_right);
        wrong.map_or(Ok(()), |(_, error)| Err(error))
    }
}
