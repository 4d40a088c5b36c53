//! Checks a user's rights for NATS subjects.
//!
//! Core NATS messages bypass the log, and so also the session's usual checks. The type system ensures that they are
//! checked here: the router accepts only this module's types, and only a successful check can create them.

use std::ops::Deref;

use rand::RngExt as _;
use wiber_protocol::pattern::Pattern;

use crate::{
    platform::runtime,
    rights::{Forbidden, Rights, TopicRight},
    session::Session,
};

/// A NATS message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub subject: &'a str,
    /// The subject for replies. Empty if the message has no reply subject.
    pub reply: &'a str,
    /// The length of the block of headers at the start of `body`.
    pub header_bytes: usize,
    pub body: &'a [u8],
}

/// A message that has passed the rights check of its sender.
#[derive(Clone, Copy)]
pub struct AllowedMessage<'a> {
    message: Message<'a>,
    is_public: bool,
}

/// The subject that failed a message's rights check: the destination or the reply subject.
#[derive(Clone, Copy, Debug)]
pub enum DeniedSubject {
    Subject,
    Reply,
}

/// A subject pattern that has passed the rights check for a subscription.
pub struct AllowedPattern(Pattern);

/// A new reply subject that nobody can guess. Using it needs no right.
pub struct Inbox(Pattern);

impl<'a> Message<'a> {
    /// Returns the size that counts for the `max_bytes` of a pull.
    pub fn size_bytes(&self) -> usize {
        self.subject.len() + self.reply.len() + self.body.len()
    }

    /// Returns the body after the headers.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        &self.body[self.header_bytes..]
    }
}

impl<'a> AllowedMessage<'a> {
    /// Returns whether the message may be passed to subscribers and streams, which needs the user's right to publish to
    /// its subject. A request to the `JetStream` API can be accepted without that right, and then this returns false.
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    #[must_use]
    pub fn replying_to(mut self, inbox: &'a Inbox) -> Self {
        self.message.reply = inbox.0.as_str();
        self
    }
}

impl<'a> Deref for AllowedMessage<'a> {
    type Target = Message<'a>;

    fn deref(&self) -> &Self::Target {
        &self.message
    }
}

impl From<AllowedPattern> for Pattern {
    fn from(allowed: AllowedPattern) -> Self {
        allowed.0
    }
}

impl Inbox {
    #[expect(clippy::missing_panics_doc, reason = "the subject has no wildcard")]
    pub fn random() -> Self {
        let subject = format!("_INBOX.{:032x}", runtime::rng().random::<u128>());
        Self(Pattern::new(&subject).expect("a subject without a wildcard"))
    }

    pub fn subscription(&self) -> AllowedPattern {
        AllowedPattern(self.0.clone())
    }
}

impl Session {
    /// Checks the rights for a message's subject and reply subject. The `Publisher` later checks the rights for the
    /// stream that stores the message.
    #[inline]
    pub fn allow_message<'a>(&self, message: Message<'a>) -> Result<AllowedMessage<'a>, DeniedSubject> {
        let is_public = self.rights.may_publish(message.subject);
        let mut of_jetstream = ["$JS.API.", "$JS.ACK.", "$JS.FC."].iter();
        if !is_public && !of_jetstream.any(|start| message.subject.starts_with(start)) {
            return Err(DeniedSubject::Subject);
        }
        if !message.reply.is_empty() && self.check_destination(message.reply).is_err() {
            return Err(DeniedSubject::Reply);
        }
        Ok(AllowedMessage { message, is_public })
    }

    /// Fails unless the user may read everything that `pattern` matches.
    pub fn allow_subscription(&self, pattern: Pattern) -> Result<AllowedPattern, Forbidden> {
        self.rights.check_topic(TopicRight::Subscribe, pattern.as_str())?;
        Ok(AllowedPattern(pattern))
    }

    /// Fails unless the user is allowed to name `subject` as the destination of replies or deliveries. Without this
    /// check, a user could publish to a forbidden subject indirectly, by making a responder reply to it.
    #[inline]
    pub(super) fn check_destination(&self, subject: &str) -> Result<(), Forbidden> {
        let rights = &self.rights;
        let is_inbox = || {
            subject.starts_with("_INBOX.") && (rights.may_publish(subject) || rights.may_subscribe(subject))
        };
        if matches!(rights, Rights::All) || is_inbox() {
            return Ok(());
        }
        rights.check_topic(TopicRight::Publish, subject)?;
        let routes = self.broker.routes();
        routes.stream_for_subject(subject).map_or(Ok(()), |stream| {
            rights.check_topic(TopicRight::Publish, &stream.name)
        })
    }
}
