//! Reads the commands of workers. Answers by receipt and finishes are submitted like publishes.

use wiber_protocol::{
    line::{Command, Reply, WorkCommand, WorkRefusal, WorkRequest},
    work_op::{Expiry, Receipt, WorkAction},
};
use wiber_state::Key;

use super::{Reader, Step};

/// The acknowledgement of an open batch.
pub(super) struct Finish {
    pub key: Key,
    pub receipt: Receipt,
    /// The receipt's text. A message without an id gets it with a number, so that a repeat has the same ids.
    pub text: String,
}

impl Reader {
    pub(super) async fn work(&mut self, work: WorkCommand<'_>) -> Option<()> {
        let (key, allowed) = (
            Key::group(work.topic, work.group),
            self.check_command(&Command::Work(work.clone())).await,
        );
        match (work.request, allowed) {
            // The messages of a refused finish must not be stored one by one.
            (WorkRequest::Finish { receipt: text, count }, allowed) => {
                let finish = allowed
                    .and_then(|()| self.receipt(&key, &text))
                    .map(|receipt| Finish { key, receipt, text });
                self.open_batch(count, Some(finish)).await
            }
            (_, Err(refusal)) => self.step(Step::Line(refusal)).await,
            (WorkRequest::Answer { receipt, verdict }, _) => match self.receipt(&key, &receipt) {
                Ok(receipt) => {
                    self.publish(work.topic, |stamper, _, _| {
                        stamper.work_op(&key, WorkAction::Answer { receipt, verdict })
                    });
                    self.submit_if_full().await
                }
                Err(refusal) => self.step(Step::Line(refusal)).await,
            },
            (request, _) => self.step(Step::Work(key, request.into())).await,
        }
    }

    /// Parses a receipt. Fails with the answer for the client.
    fn receipt(&self, key: &Key, text: &str) -> Result<Receipt, Vec<u8>> {
        let mut refusal = Vec::new();
        match self
            .clients
            .broker
            .serving()
            .map(|replica| replica.receipts(&key.topic, &key.name).parse(text))
        {
            Ok(Some(receipt)) => return Ok(receipt),
            Ok(None) => WorkRefusal::ReceiptExpired.write(Expiry::Foreign, &mut refusal),
            Err(reason) => Reply::Unavailable {
                reason: &reason.to_string(),
            }
            .write(&mut refusal),
        }
        Err(refusal)
    }
}
