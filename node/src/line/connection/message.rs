//! The message of a `PUBLISH` command, until it is stamped.

use bytes::Bytes;
use wiber_protocol::{
    line::{PublishCommand, PublishOptions},
    record::{Extras, Record},
};

use super::Reader;

pub(super) struct Message {
    topic: String,
    pub(super) id: Option<String>,
    headers: Vec<(String, String)>,
    expect: Option<u64>,
    pub(super) options: PublishOptions,
    /// Empty until the body has arrived.
    pub(super) body: Bytes,
}

impl Message {
    pub(super) fn new(command: PublishCommand<'_>) -> Self {
        Self {
            topic: command.topic.to_owned(),
            id: command.id.map(str::to_owned),
            headers: command.headers,
            expect: command.expect,
            options: command.options,
            body: Bytes::new(),
        }
    }

    /// Returns the size of the body, id, key and headers.
    pub(super) fn content_bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(key, value)| [key, value]);
        let texts = headers.chain(&self.id).chain(&self.options.key);
        self.body.len() + texts.map(String::len).sum::<usize>()
    }

    /// Returns the approximate size of the message's allocations.
    pub(super) fn heap_bytes(&self) -> usize {
        self.content_bytes() + self.topic.len() + size_of_val(self.headers.as_slice())
    }
}

impl Reader {
    /// Adds a message to the next submission. `with_next` ties it to the following message. `default_id`
    /// replaces a generated id.
    pub(super) fn publish_message(&mut self, message: Message, with_next: bool, default_id: Option<String>) {
        let extras = Extras {
            with_next,
            ..message.options.into()
        };
        self.publish(&message.topic, |stamper, moment, topic| {
            let stamped = stamper.record(moment, topic, message.id.as_deref(), message.body);
            Record {
                id: default_id.filter(|_| message.id.is_none()).unwrap_or(stamped.id),
                headers: message.headers,
                expect: message.expect,
                binary_safe: true,
                extras: extras.boxed(),
                ..stamped
            }
        });
    }
}
