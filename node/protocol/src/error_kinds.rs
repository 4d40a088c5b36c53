//! Groups the errors of jobs into kinds. Errors that differ only in numbers and ids are of the same kind.
//!
//! The gateway counts the jobs of each kind, and a node searches for the jobs of a kind. Both use this module, because
//! they must compute the same name for a kind.

use std::hash::{Hash as _, Hasher as _};

use crate::{
    job::error_headline,
    jobs::{JobState, ListedJob},
};

/// Maximum length of the text that names a kind of error, in characters.
const MAX_KIND_CHARS: usize = 160;
/// The [`cause`] of a job that its worker has deferred.
pub const DEFERRED_CAUSE: &str = "deferred by its worker";

/// Returns one line that says why a job is not done. This is the line of the job's error that names the cause, or a
/// fixed text such as "no answer within the timeout" if no error describes the last attempt.
pub fn cause(job: &ListedJob) -> String {
    let error = job
        .cause
        .as_ref()
        .or(job.error.as_ref())
        .map(|error| cause_line(error, None));
    // If the last attempt got no answer, report that instead of the stored error, which belongs to an earlier attempt.
    let cause = match (
        job.reason.as_deref(),
        error.as_deref().filter(|line| !line.is_empty()),
    ) {
        _ if job.sleeping => "sleeps in a wait or a join",
        (Some("deferred"), _) => DEFERRED_CAUSE,
        (Some("ack_timeout"), _) => "no answer within the timeout",
        (Some("member_left"), _) => "its worker crashed or left",
        (_, Some(line)) => line,
        (Some("nack"), None) => "failed; no error text is stored",
        (Some("reject"), None) => "rejected without an error text",
        _ if matches!(job.state, JobState::Retrying | JobState::Dead) => "not acknowledged",
        _ => "",
    };
    cause.to_owned()
}

/// Returns the line of `error` that names the cause, truncated to `MAX_KIND_CHARS` characters. `kind` is the worker's
/// name for the error.
pub fn cause_line(error: &str, kind: Option<&str>) -> String {
    error_headline(error, kind).chars().take(MAX_KIND_CHARS).collect()
}

fn is_error_type_name(word: &str) -> bool {
    word.ends_with("Error") || word.ends_with("Exception")
}

/// Splits a cause into words, each with its trailing separator. Returns a pair for each word: the original, and a
/// masked form where a number, an id or a mail address is replaced by `#`. An HTTP status is not masked, because it
/// distinguishes errors.
pub fn pieces(cause: &str) -> impl Iterator<Item = (&str, String)> {
    let (is_in_word, mut after_http) = (
        |letter: char| letter.is_alphanumeric() || "-_.@+".contains(letter),
        0,
    );
    cause
        .split_inclusive(move |letter| !is_in_word(letter))
        .map(move |piece| {
            let word = piece.trim_end_matches(|letter: char| !letter.is_alphanumeric());
            let is_hex = word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
            let is_status = after_http > 0 && matches!(word.parse(), Ok(400_u16..600));
            let is_http = ["http", "status", "httperror"]
                .iter()
                .any(|name| word.eq_ignore_ascii_case(name));
            after_http = if is_http { 3 } else { after_http.max(1) - 1 };
            let varies = is_hex || word.contains(|letter: char| letter.is_ascii_digit() || letter == '@');
            let is_folded = varies && !is_status && !is_error_type_name(word);
            (
                piece,
                [if is_folded { "#" } else { word }, &piece[word.len()..]].concat(),
            )
        })
}

fn mask_variable_parts(cause: &str) -> String {
    pieces(cause).map(|(_, folded)| folded).collect()
}

/// Returns a short hash that identifies the kind of a job's error, without revealing the error's text.
pub fn kind(job: &ListedJob) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    mask_variable_parts(&cause(job)).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_the_line_with_the_cause_without_numbers_and_ids() {
        for (error, expected) in [
            ("timeout for order 4711.", "timeout for order #."),
            (
                "no user 550e8400-e29b-41d4-a716-446655440000 (ada@example.org)",
                "no user # (#)",
            ),
            (
                "GET /users/ch_3Nq9/cards: 503 after 1.5s",
                "GET /users/#/cards: # after #",
            ),
            (
                "Traceback (most recent call last):\n  File \"a.py\", line 3\n    x()\nS3Error: gone\n",
                "S3Error: gone",
            ),
            (
                "TypeError: x is null\n    at run (/a.js:1:2) {\n  code: 7\n}\n\nNode.js v20.1.0",
                "TypeError: x is null",
            ),
            (
                "TypeError: fetch failed\n    at a {\n  [cause]: Error: certificate expired\n      at b\n}",
                "TypeError: fetch failed, caused by Error: certificate expired",
            ),
            ("HTTP Error 503: order 404", "HTTP Error 503: order #"),
            (
                "Traceback:\nValueError: 2 errors\nemail\n  required",
                "ValueError: # errors",
            ),
            ("  größe überschritten  ", "größe überschritten"),
        ] {
            assert_eq!(mask_variable_parts(&cause_line(error, None)), expected);
        }
    }

    #[test]
    fn a_timeout_is_not_blamed_on_an_earlier_error() {
        let mut job = ListedJob::default();
        (job.error, job.reason) = (Some("smtp is down".to_owned()), Some("ack_timeout".to_owned()));
        assert_eq!(cause(&job), "no answer within the timeout");
    }
}
