//! Serves consumer groups. The replicated state decides who gets which record ([`wiber_state::Consumers`]); these modules
//! read the records, and commit what clients and nodes do.

pub(crate) mod burial;
pub mod compat;
mod jobs;
mod letter;
mod life;
pub(crate) mod members;
pub(crate) mod pulls;
mod receipts;
pub(crate) mod redrive;
pub(crate) mod summaries;
pub(crate) mod watch;

pub use self::{
    jobs::Job,
    members::{Feed, Membership, MembershipEnd, News, Sending},
    pulls::Pulled,
    receipts::{ReceiptText, Receipts},
};
