//! The documents of a job's page. The page polls a small document with the job's state every second. It requests the job's
//! texts only after a change.

use serde::{Deserialize, Serialize};
use wiber_protocol::job::JobRecord;

/// Maximum number of bytes of a text that the page gets. The page cannot edit a longer text.
const MAX_TEXT_BYTES: usize = 128 << 10;
const MAX_BINARY_BYTES: usize = 512;

/// A short summary of a job's state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobOutline {
    /// The job without its key, options, data, result and errors. `null` if the queue does not have the job.
    pub job: Option<JobRecord>,
    /// If a newer job now has the same id, that job's serial number.
    pub newer_serial: Option<u64>,
}

/// The large parts of a job that its short summary leaves out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct JobTexts {
    /// The job with its complete errors, but without its data, result and steps.
    pub job: JobRecord,
    /// `null` once the job's data has been deleted.
    pub data: Option<Content>,
    pub result: Option<Content>,
}

/// The first bytes of a job's data, of its result, or of a step's value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Content {
    /// Up to 128 KiB. `null` for binary content.
    pub text: Option<String>,
    /// Up to 512 bytes of binary content.
    pub binary: Vec<u8>,
    /// The size of the complete content.
    pub size_bytes: u64,
}

impl Content {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let text = str::from_utf8(bytes).ok();
        let binary_bytes = if text.is_some() { 0 } else { MAX_BINARY_BYTES };
        Self {
            text: text.map(|text| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()),
            binary: bytes[..bytes.len().min(binary_bytes)].to_vec(),
            size_bytes: bytes.len() as u64,
        }
    }

    pub fn shown_bytes(&self) -> u64 {
        self.text.as_ref().map_or(self.binary.len(), String::len) as u64
    }

    /// Returns the text, or `None` if it is truncated or the content is binary.
    pub fn whole_text(&self) -> Option<&str> {
        self.text
            .as_deref()
            .filter(|_| self.shown_bytes() == self.size_bytes)
    }
}

/// Up to ten of the child jobs that a parent started together, in the order in which it listed them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListedChildren {
    pub children: Vec<ListedChild>,
    /// If more children may follow, the value of `from` for the next request.
    pub next: Option<u64>,
}

/// One child job. If its record has been deleted, `queue` is empty and `job` has only the state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListedChild {
    pub position: u64,
    pub queue: String,
    /// A summary of the child job, with the beginning of its result and the cause of its error.
    pub job: JobRecord,
}
