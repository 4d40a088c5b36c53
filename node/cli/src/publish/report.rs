//! Reports the results of `wiber pub`: stored messages on stdout if requested, failures on stderr.
//!
//! Consecutive lines that failed for the same reason are reported together.

use serde::Serialize;
use wiber_client::{PublishError, Published};

use super::LineResult;
use crate::{
    format::escape_json_controls,
    output::{print, warn},
};

/// Maximum number of error messages about failed lines. Further failures are only counted in the summary.
const MAX_ERROR_MESSAGES: u64 = 20;

pub(super) struct Report {
    form: OutputFormat,
    is_single: bool,
    /// Whether the program that reads stdout has closed it. Publishing then goes on without output.
    is_stdout_closed: bool,
    stored: u64,
    failed: u64,
    unknown: u64,
    /// The current run of failed lines, which is not reported yet. The next line joins the run if it fails for the same
    /// reason.
    pending: Option<FailedLines>,
    remarks: u64,
    /// The number of the last line sent, if publishing stopped before the end of the input.
    stopped_after: Option<u64>,
}

/// Consecutive lines that failed for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FailedLines {
    error: PublishError,
    /// The first line's number and message id.
    first: (u64, String),
    /// The last line's number and message id.
    last: (u64, String),
}

impl FailedLines {
    /// Adds a failed line if it directly follows these lines and has the same error. Returns whether it was added.
    fn extend(&mut self, result: &LineResult, error: &PublishError) -> bool {
        let belongs = self.error == *error && self.last.0 + 1 == result.number;
        if belongs {
            self.last = (result.number, result.id.clone());
        }
        belongs
    }

    /// Returns the error message for these lines. If it is unknown whether they were stored, the message also says how
    /// to publish them again safely.
    fn text(&self) -> String {
        let Self { error, first, last } = self;
        match error {
            PublishError::Unknown(_) if first == last => {
                format!("{error}; publish it again with --id {}", first.1)
            }
            PublishError::Unknown(_) => {
                format!(
                    "{error}; publish each again with its --id, {} to {}",
                    first.1, last.1
                )
            }
            _ => error.to_string(),
        }
    }

    fn lines(&self) -> String {
        match (self.first.0, self.last.0) {
            (first, last) if first == last => format!("line {first}"),
            (first, last) => format!("lines {first} to {last}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutputFormat {
    Silent,
    Lines,
    Json,
}

/// The result of one message as JSON.
#[derive(Serialize)]
struct JsonResult<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<u64>,
    state: State,
    id: &'a str,
    /// The record's offset; `None` after a failure. After a `PUB`, it is also `None` for a duplicate, or if a follower
    /// answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    logical_time: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Published,
    /// The message is stored as a delayed message. It has no offset until it is due.
    Delayed,
    /// The cluster already had a message with this id, perhaps from an attempt whose answer was lost.
    Duplicate,
    /// The message was certainly not stored.
    Failed,
    /// The outcome is unknown. The message could be stored already, or could still be stored later.
    Unknown,
}

impl Report {
    pub(super) fn new(json: bool, lines: bool, is_single: bool) -> Self {
        Self {
            form: match (json, lines) {
                (true, _) => OutputFormat::Json,
                (false, true) => OutputFormat::Lines,
                (false, false) => OutputFormat::Silent,
            },
            is_single,
            is_stdout_closed: false,
            stored: 0,
            failed: 0,
            unknown: 0,
            pending: None,
            remarks: 0,
            stopped_after: None,
        }
    }

    pub(super) fn stored(&self) -> u64 {
        self.stored
    }

    pub(super) fn is_success(&self) -> bool {
        self.failed + self.unknown == 0
    }

    pub(super) fn add(&mut self, result: &LineResult) -> anyhow::Result<()> {
        let published = match &result.result {
            Ok(published) => published,
            Err(error) => return self.add_failure(result, error),
        };
        self.stored += 1;
        match self.form {
            OutputFormat::Silent => Ok(()),
            OutputFormat::Lines => self.print(&line(published)),
            OutputFormat::Json => self.print_json(&JsonResult {
                line: self.line_number(result),
                state: if published.is_delayed() {
                    State::Delayed
                } else if published.duplicate {
                    State::Duplicate
                } else {
                    State::Published
                },
                id: &result.id,
                offset: published.offset,
                logical_time: published.logical_time,
                error: None,
            }),
        }
    }

    fn add_failure(&mut self, result: &LineResult, error: &PublishError) -> anyhow::Result<()> {
        let (state, count) = match error {
            PublishError::Unknown(_) => (State::Unknown, &mut self.unknown),
            _ => (State::Failed, &mut self.failed),
        };
        *count += 1;
        if !self.pending.as_mut().is_some_and(|run| run.extend(result, error)) {
            self.print_failures();
            let at = (result.number, result.id.clone());
            self.pending = Some(FailedLines {
                error: error.clone(),
                first: at.clone(),
                last: at,
            });
        }
        if self.form != OutputFormat::Json {
            return Ok(());
        }
        self.print_json(&JsonResult {
            line: self.line_number(result),
            state,
            id: &result.id,
            offset: None,
            logical_time: None,
            error: Some(&error.to_string()),
        })
    }

    /// Prints one error message for the failed lines that are not reported yet. If the command publishes a single
    /// message, prints nothing, because the summary contains the error.
    pub(super) fn print_failures(&mut self) {
        if self.is_single {
            return;
        }
        if let Some(run) = self.pending.take() {
            self.remarks += 1;
            if self.remarks <= MAX_ERROR_MESSAGES {
                warn(&format!("{}: {}", run.lines(), run.text()));
            }
        }
    }

    /// Records that publishing stopped before the end of the input. `number` is the last line that was sent, or 0 if no
    /// line was sent.
    pub(super) fn set_stopped_after(&mut self, number: u64) {
        self.stopped_after = (number > 0).then_some(number);
    }

    /// Returns the summary of all failures. If any message failed, the command prints it as its last error message.
    pub(super) fn summary(&self) -> String {
        if let Some(run) = self.pending.as_ref().filter(|_| self.is_single) {
            return run.text();
        }
        let counted = |count: u64, what: &str| match count {
            0 => None,
            1 => Some(format!("1 line {what}")),
            count => Some(format!("{count} lines {what}")),
        };
        let all = [
            counted(self.failed, "failed"),
            counted(self.unknown, "with unknown result"),
            Some(format!("{} stored", self.stored)),
            self.stopped_after
                .map(|number| format!("stopped after line {number}")),
        ];
        all.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn line_number(&self, result: &LineResult) -> Option<u64> {
        (!self.is_single).then_some(result.number)
    }

    fn print_json(&mut self, said: &JsonResult<'_>) -> anyhow::Result<()> {
        let json = escape_json_controls(&serde_json::to_string(said)?);
        self.print(&json)
    }

    fn print(&mut self, line: &str) -> anyhow::Result<()> {
        if !self.is_stdout_closed {
            self.is_stdout_closed = !print(&format!("{line}\n"))?;
        }
        Ok(())
    }
}

/// Formats a stored message as `published <id> offset <n> lamport <t>`. It can also begin with `duplicate` or `delayed`.
/// Leaves out the offset or the Lamport time if the node did not report it.
fn line(published: &Published) -> String {
    let verb = if published.is_delayed() {
        "delayed"
    } else if published.duplicate {
        "duplicate"
    } else {
        "published"
    };
    let position = |name: &str, value: Option<u64>| value.map(|value| format!("{name} {value}"));
    let all = [
        Some(format!("{verb} {}", published.id)),
        position("offset", published.offset),
        position("lamport", published.logical_time),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(offset: Option<u64>, logical_time: Option<u64>, duplicate: bool) -> Published {
        Published {
            id: "m-1".to_owned(),
            offset,
            logical_time,
            duplicate,
            line: String::new(),
        }
    }

    fn unknown() -> Result<Published, PublishError> {
        Err(PublishError::Unknown("n1: no answer in time".to_owned()))
    }

    fn result(number: u64, result: Result<Published, PublishError>) -> LineResult {
        LineResult {
            number,
            id: format!("m-{number}"),
            result,
        }
    }

    #[test]
    fn a_line_has_the_positions_that_are_known() {
        let check = |published: Published, expected: &str| assert_eq!(line(&published), expected);
        check(
            published(Some(7), Some(40), false),
            "published m-1 offset 7 lamport 40",
        );
        check(published(None, None, false), "published m-1");
        check(published(None, None, true), "duplicate m-1");
    }

    #[test]
    fn the_summary_counts_failed_and_unknown_lines_separately() {
        let mut report = Report::new(false, false, false);
        let published = published(Some(1), Some(1), false);
        report.add(&result(1, Ok(published))).unwrap();
        assert!(report.is_success());
        let rejected = PublishError::Rejected("the message is empty".to_owned());
        report.add(&result(2, Err(rejected))).unwrap();
        report.add(&result(3, unknown())).unwrap();
        report.add(&result(4, unknown())).unwrap();
        assert!(!report.is_success());
        assert_eq!(
            report.summary(),
            "1 line failed, 2 lines with unknown result, 1 stored"
        );
        report.set_stopped_after(4);
        assert!(report.summary().ends_with(", 1 stored, stopped after line 4"));
        let run = report.pending.as_ref().expect("not said yet");
        assert_eq!(run.lines(), "lines 3 to 4");
        assert_eq!(
            run.text(),
            "it is not known whether the message was published: n1: no answer in time; \
             publish each again with its --id, m-3 to m-4"
        );
        report.print_failures();
        assert_eq!((report.pending, report.remarks), (None, 2));
    }

    #[test]
    fn a_single_message_with_unknown_result_is_reported_with_the_id_for_a_retry() {
        let mut report = Report::new(false, true, true);
        report.add(&result(1, unknown())).unwrap();
        assert_eq!(
            report.summary(),
            "it is not known whether the message was published: n1: no answer in time; publish it again with --id m-1"
        );
    }
}
