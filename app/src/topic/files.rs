//! The files that a user chooses to publish, and their limits.

use wiber_api::words::group_digits;
use wiber_protocol::record::MAX_BODY_BYTES;

/// More files than this are refused.
#[cfg(feature = "hydrate")]
pub(crate) const MAX_FILES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
}

pub(crate) fn check_size(what: &str, bytes: u64) -> Result<(), String> {
    let max = MAX_BODY_BYTES as u64;
    if bytes > max {
        return Err(format!(
            "{what} has {} bytes. The limit is {}.",
            group_digits(bytes),
            group_digits(max)
        ));
    }
    Ok(())
}
