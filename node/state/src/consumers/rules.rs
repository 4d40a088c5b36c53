//! The rules of consumers: which job transition a request or a deadline causes, and which job is delivered next.

pub(super) mod answers;
pub(super) mod choice;
pub(super) mod counts;
mod dispatch;
pub(super) mod letters;
pub(super) mod nats;
mod open_letters;
pub(super) mod setup;
mod steering;
mod steps;
mod unanswered;
