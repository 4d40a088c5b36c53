//! The node-local, in-memory structures that are updated as entries are applied: wake-ups for waiting tasks, and
//! caches. They are not part of the replicated state.

pub(crate) mod conversation_news;
pub(crate) mod deliveries;
pub(crate) mod job_signals;
pub(crate) mod local_members;
pub(crate) mod news;
pub(crate) mod older_ids;
pub(crate) mod outlines;
pub(crate) mod patterns;
pub(crate) mod summary;
pub(crate) mod watermark;
