//! The checks and errors that the commands about jobs and steps share.

use super::LineError;
use crate::{
    job::MAX_NAME_BYTES,
    line::{command::words::ensure, headers::push_encoded_option},
};

pub(super) const BAD_STATE: LineError = LineError::Usage(
    "the state of a job is delayed, waiting, running, retrying, sleeping, dead, done, cancelled or lost",
);

pub(super) const BAD_LIMIT: LineError = LineError::Usage("the limit of a list is 1 to 1000 jobs");

const BAD_NAME: LineError = LineError::Usage(
    "a name, a version, a kind and a content type have 1 to 256 bytes and no control characters",
);

pub(super) const BAD_UNIQUE: LineError = LineError::Usage("a unique name has 1 to 256 bytes");

/// Checks the name of a job or a worker, a version, the kind of an error, or a content type.
pub fn check_name(name: &str) -> Result<(), LineError> {
    ensure(
        (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control),
        BAD_NAME,
    )
}

pub(super) fn push_text(out: &mut Vec<u8>, name: &str, text: Option<&str>) {
    if let Some(text) = text {
        push_encoded_option(out, name, text);
    }
}
