//! A page (one batch) of jobs to send to a group member. All log formats use this type.

use wiber_state::Committed;

use crate::delivery::OnSend;

/// Maximum size of a page, in bytes of record bodies.
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// `(records, their RECORD lines, callback to run when the lines are sent)`.
pub(super) type JobPage = (Vec<Committed>, Vec<u8>, OnSend);
