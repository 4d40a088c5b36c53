//! The exit codes of the `wiber` command, and the error messages on stderr.
//!
//! An error message is one line that starts with `wiber: `.

use std::{fmt::Display, io::Write as _, process::ExitCode};

use wiber_protocol::text::{controls_terminal, without_logins};

/// The exit code for a wrong command line or configuration.
const USAGE_ERROR: u8 = 2;
/// The exit code of a command that Ctrl-C interrupted: 128 + SIGINT, as shells report it.
pub const INTERRUPTED: u8 = 130;

/// Creates the help text about a command's exit codes. `$good` and `$bad` describe the codes 0 and 1.
///
/// Add `goes_on` as a third argument if the command runs until Ctrl-C. The text then says that Ctrl-C gives exit code
/// 0.
#[macro_export]
macro_rules! exit_codes {
    ($good:literal, $bad:literal) => {
        concat!(
            "Exit code: 0 ",
            $good,
            "; 1 ",
            $bad,
            "; 2 if the command line or the configuration is wrong; 130 if Ctrl-C interrupted it."
        )
    };
    ($good:literal, $bad:literal, goes_on) => {
        concat!(
            "Exit code: 0 after Ctrl-C, ",
            $good,
            "; 1 ",
            $bad,
            "; 2 if the command line or the configuration is wrong."
        )
    };
}

/// The command line or the configuration is wrong. The command ends with exit code 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(String);

pub(crate) fn usage_error(reason: impl Display) -> UsageError {
    UsageError(format!("{reason:#}"))
}

/// Ctrl-C has interrupted the command. The string describes the command's progress up to then.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Interrupted(pub(crate) String);

/// Prints the error of a command; returns its exit code.
pub(crate) fn report(error: &anyhow::Error) -> ExitCode {
    match (
        error.downcast_ref::<UsageError>(),
        error.downcast_ref::<Interrupted>(),
    ) {
        (Some(reason), _) => report_usage_error(reason),
        (_, Some(progress)) => report_interruption(progress),
        (None, None) => report_failure(format!("{error:#}")),
    }
}

/// Prints why the command line or the configuration is wrong; returns exit code 2.
pub fn report_usage_error(reason: impl Display) -> ExitCode {
    print_error(reason);
    ExitCode::from(USAGE_ERROR)
}

/// Prints what failed; returns exit code 1.
pub fn report_failure(reason: impl Display) -> ExitCode {
    print_error(reason);
    ExitCode::FAILURE
}

/// Prints how far the command got before Ctrl-C interrupted it; returns exit code 130.
pub fn report_interruption(progress: impl Display) -> ExitCode {
    print_error(format!("interrupted: {progress}"));
    ExitCode::from(INTERRUPTED)
}

fn print_error(reason: impl Display) {
    let line = format!("wiber: {}\n", without_logins(&one_line(&reason.to_string())));
    // Ignore a write error: if stderr is closed, the exit code still reports the failure.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Replaces every sequence of white space and control characters, line ends included, by one space. Removes them at the
/// start and the end of the text.
pub fn one_line(text: &str) -> String {
    text.split(|c: char| c.is_whitespace() || controls_terminal(c))
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}
