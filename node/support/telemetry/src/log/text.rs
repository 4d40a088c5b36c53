//! A log line as text, for people.

use std::fmt::Write;

use chrono::{DateTime, Local};
use tracing::Level;

use super::{Line, MAX_TEXT_CHARS};

const ANSI_RESET: &str = "\x1b[0m";
const ANSI_DIM: &str = "\x1b[2m";
const ANSI_EMPHASIS: &str = "\x1b[1;33m";
const ANSI_FAILURE: &str = "\x1b[1;31m";

impl Line {
    /// Appends the formatted line and a line end to `out`.
    pub fn render(&self, coloured: bool, out: &mut String) {
        let paint = |style: &'static str| if coloured { style } else { "" };
        let (dim, reset) = (paint(ANSI_DIM), paint(ANSI_RESET));
        let level = match self.level {
            Level::ERROR => paint("\x1b[1;31m"),
            Level::WARN => paint("\x1b[33m"),
            Level::INFO => paint("\x1b[32m"),
            Level::DEBUG => paint("\x1b[36m"),
            Level::TRACE => paint("\x1b[35m"),
        };
        let text = match self.level {
            Level::ERROR => paint(ANSI_FAILURE),
            _ if self.emphasis => paint(ANSI_EMPHASIS),
            _ => "",
        };
        // Writing to a `String` cannot fail.
        let _ = write!(
            out,
            "{dim}{}{reset} {level}{:>5}{reset} {dim}",
            time_of_day(self.at_us),
            self.level.as_str()
        );
        push_clean(out, &self.target);
        out.push_str(reset);
        if !self.message.is_empty() {
            let _ = write!(out, " {text}");
            push_clean(out, &self.message);
            out.push_str(if text.is_empty() { "" } else { reset });
        }
        for (key, value) in &self.fields {
            let style = if text.is_empty() { dim } else { text };
            let _ = write!(out, " {style}{key}={}", if text.is_empty() { reset } else { "" });
            match value.as_str() {
                Some(text) if self.is_audit() => push_quoted(out, text),
                Some(text) => push_value(out, text),
                None => push_value(out, &value.to_string()),
            }
            out.push_str(if text.is_empty() { "" } else { reset });
        }
        if self.omitted > 0 {
            let _ = write!(out, " {dim}({} similar lines omitted){reset}", self.omitted);
        }
        out.push('\n');
    }
}

/// Returns the local date at the time `at_us`. The log shows the date before the first line of each day.
pub fn date(at_us: i64) -> String {
    local_time(at_us).format("%Y-%m-%d").to_string()
}

pub fn render_date(date: &str, coloured: bool, out: &mut String) {
    let (dim, reset) = if coloured {
        (ANSI_DIM, ANSI_RESET)
    } else {
        ("", "")
    };
    let _ = writeln!(out, "{dim}{date}{reset}");
}

/// Returns the current offset of this machine's time zone from UTC, in minutes. Log lines use this time zone.
pub fn utc_offset_min() -> i32 {
    Local::now().offset().local_minus_utc() / 60
}

fn time_of_day(at_us: i64) -> impl std::fmt::Display {
    local_time(at_us).format("%H:%M:%S%.3f")
}

fn local_time(at_us: i64) -> DateTime<Local> {
    DateTime::from_timestamp_micros(at_us)
        .unwrap_or_default()
        .with_timezone(&Local)
}

/// Appends the value of a field. Quotes a value that is empty or contains spaces, unless it starts with a quote or a
/// bracket.
fn push_value(out: &mut String, value: &str) {
    let bare = !value.is_empty() && !value.contains(' ');
    if bare || value.starts_with(['"', '[', '{', '(']) {
        push_clean(out, value);
    } else {
        out.push('"');
        push_clean(out, value);
        out.push('"');
    }
}

/// Appends a value, and quotes it if necessary, so that no part of it can be mistaken for another field or line.
fn push_quoted(out: &mut String, value: &str) {
    if !value.is_empty()
        && value
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-:/[]".contains(c))
    {
        out.push_str(value);
    } else {
        let _ = write!(out, "{value:?}");
    }
}

/// Appends untrusted text, such as text from a client. Line ends and tabs become spaces, so that the text stays on one
/// line. Other control characters are escaped, so that they cannot control the terminal.
fn push_clean(out: &mut String, text: &str) {
    for (count, c) in text.chars().enumerate() {
        match c {
            _ if count == MAX_TEXT_CHARS => return out.push('…'),
            '\n' | '\r' | '\t' => out.push(' '),
            c if wiber_protocol::text::controls_terminal(c) => out.extend(c.escape_default()),
            c => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_line() -> Line {
        Line {
            at_us: 1_700_000_000_123_456,
            level: Level::INFO,
            target: "raft".into(),
            message: "follower".into(),
            fields: vec![("term".into(), 7.into()), ("leader".into(), "n2".into())],
            emphasis: false,
            omitted: 0,
        }
    }

    /// Returns the formatted line. The time of day is replaced by `TIME`, because it depends on the time zone of the
    /// machine.
    fn rendered_without_time(line: &Line, coloured: bool) -> String {
        let mut out = String::new();
        line.render(coloured, &mut out);
        let time = time_of_day(line.at_us).to_string();
        assert!(time.ends_with(".123"), "{time}");
        out.replace(&time, "TIME")
    }

    #[test]
    fn a_line_without_colours_has_the_documented_format() {
        assert_eq!(
            rendered_without_time(&sample_line(), false),
            "TIME  INFO raft follower term=7 leader=n2\n"
        );
    }

    #[test]
    fn colours_do_not_change_the_text() {
        let coloured = rendered_without_time(&sample_line(), true);
        assert!(
            coloured.starts_with("\x1b[2mTIME\x1b[0m \x1b[32m INFO\x1b[0m "),
            "{coloured:?}"
        );
        let mut words = String::new();
        for (i, part) in coloured.split("\x1b[").enumerate() {
            words.push_str(if i == 0 {
                part
            } else {
                part.split_once('m').unwrap().1
            });
        }
        assert_eq!(words, rendered_without_time(&sample_line(), false));
    }

    #[test]
    fn highlighted_lines_and_errors_are_bold() {
        let leader = Line {
            emphasis: true,
            ..sample_line()
        };
        assert!(
            rendered_without_time(&leader, true)
                .contains("\x1b[1;33mfollower\x1b[0m \x1b[1;33mterm=7\x1b[0m")
        );
        let error = Line {
            level: Level::ERROR,
            ..sample_line()
        };
        assert!(rendered_without_time(&error, true).contains("\x1b[1;31mfollower"));
    }

    #[test]
    fn text_from_a_client_cannot_control_the_terminal() {
        let line = Line {
            message: "a\nb\x1b[2J\u{9b}c".into(),
            fields: vec![("topic".into(), "x y".into())],
            ..sample_line()
        };
        assert_eq!(
            rendered_without_time(&line, false),
            "TIME  INFO raft a b\\u{1b}[2J\\u{9b}c topic=\"x y\"\n"
        );
    }

    #[test]
    fn a_value_of_an_audit_line_cannot_forge_a_field() {
        let line = Line {
            target: "audit".into(),
            fields: vec![("object".into(), "\"a\" user=b\n\x1b\u{202e}".into())],
            ..sample_line()
        };
        let expected = r#"TIME  INFO audit follower object="\"a\" user=b\n\u{1b}\u{202e}""#;
        assert_eq!(rendered_without_time(&line, false).trim_end(), expected);
    }

    #[test]
    fn a_long_text_is_cut_and_omitted_lines_are_counted() {
        let line = Line {
            message: "é".repeat(5_000),
            fields: Vec::new(),
            omitted: 3,
            ..sample_line()
        };
        let expected = format!(
            "TIME  INFO raft {}… (3 similar lines omitted)\n",
            "é".repeat(MAX_TEXT_CHARS)
        );
        assert_eq!(rendered_without_time(&line, false), expected);
    }
}
