//! Serves consumer groups. The replicated state ([`wiber_state::Consumers`]) assigns records to consumers. These
//! modules read the assigned records, and commit the actions of clients and nodes to the log.
//!
//! Members, pulls and NATS consumers share two steps: `forecast.rs` waits until a request is worth a commit, and
//! `load.rs` reads the granted records.

mod contact;
pub(crate) mod dead_letters;
mod describing;
pub(crate) mod forecast;
mod holding;
pub(crate) mod job_details;
mod jobs;
pub(crate) mod letter;
mod life;
mod listing;
mod load;
pub(crate) mod members;
pub(crate) mod pulls;
mod receipts;
pub(crate) mod redrive;
pub(crate) mod results_topic;
pub(crate) mod search;
pub(crate) mod summaries;
pub(crate) mod waits;
pub(crate) mod watch;

pub use self::{
    jobs::{Job, OnSend},
    members::{DeliveryFeed, MemberOutput, Membership, MembershipEnd},
    pulls::PulledJobs,
    receipts::{ReceiptText, Receipts},
    waits::WaitError,
};
