//! A simulated program with very short attempt timeouts, so that many retries of the same call are in flight at once.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_client::{ClientOptions, GroupSetup, WorkError};

use super::Program;
use crate::{clients::Clients, say, topic_names::CALL_COUNTER_TOPIC};

impl Clients {
    pub(super) fn start_calls(&self) {
        let options = ClientOptions {
            attempt_timeout: Duration::from_millis(100),
            ..ClientOptions::default()
        };
        tokio::spawn(self.program_with("wonce", 0, options).send_numbered_calls());
    }
}

impl Program {
    /// Sends numbered calls, so that the log shows when each call took effect: call N sets a group's `max_deliveries`
    /// to N.
    async fn send_numbered_calls(self) {
        self.clients.busy.fetch_add(1, Relaxed);
        let group = self
            .client
            .group(CALL_COUNTER_TOPIC, "g")
            .deadline(Duration::from_secs(2));
        let mut number = 0;
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 300)).await;
            number += 1;
            let result = group.set(&GroupSetup::new().max_deliveries(number)).await;
            say!(
                self.world(),
                self.name,
                "call {number}: {:?}",
                result.as_ref().map(drop)
            );
            match result {
                Ok(_) => self.oracle().call_succeeded(number.into()),
                Err(WorkError::Unknown(_) | WorkError::Unavailable(_)) => {}
                Err(error) => self.fail(&error.to_string()),
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }
}
