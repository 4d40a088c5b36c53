//! Finds the line of an error that says why a job has failed.
//!
//! Python prints the handled exceptions first and the raised exception last. JavaScript and Java begin with the thrown
//! error, and append its causes. An exception's message can span several lines, and each of those lines can look like
//! another error. So if the worker has reported the error's kind, the line that begins with that kind is chosen.
//! Otherwise, the position of the stack frames shows where the message begins.

/// The sentences that Python prints between chained exceptions.
const CHAIN_MARKS: [&str; 2] = [
    "During handling of the above exception",
    "The above exception was the direct cause",
];
const CAUSE_MARKS: [&str; 3] = ["caused by ", "Caused by: ", "[cause]: "];
/// The deepest nesting of exception groups that Python prints.
const MAX_GROUP_DEPTH: usize = 10;
/// A longer line is truncated to this size.
const MAX_LINE_BYTES: usize = 1_024;

/// Summarises an error in one line: the raised exception, the start of its message, and the innermost cause if the
/// stack trace lists causes. For an exception group, uses the group's first exception. Returns an empty line if the
/// error has no text.
pub fn error_cause(error: &str, kind: Option<&str>) -> String {
    let (lines, kind) = (
        raised_exception_lines(error),
        kind.filter(|kind| !kind.is_empty()),
    );
    let causes_from = lines
        .iter()
        .skip(1)
        .position(|line| strip_cause_prefix(line).is_some());
    let own = match causes_from {
        Some(before) if !lines.iter().any(|line| is_python_frame(line)) => &lines[..=before],
        _ => &lines[..],
    };
    let Some(at) = kind
        .and_then(|kind| find_line_with_kind(own, kind))
        .or_else(|| guess_cause_line(own))
    else {
        return String::new();
    };
    let mut text = own[at].trim().to_owned();
    if let Some(next) = own[at + 1..].iter().find(|line| has_words(line))
        && text.ends_with(':')
        && !is_stack_frame(next)
    {
        text = format!("{text} {}", next.trim());
    }
    if let Some(root) = lines[own.len()..]
        .iter()
        .rev()
        .find_map(|line| strip_cause_prefix(line))
    {
        text = format!("{text}, caused by {}", root.trim_end());
    }
    text.truncate(text.floor_char_boundary(MAX_LINE_BYTES));
    text
}

/// Like [`error_cause`], but prefixes the line with `kind` if the line does not contain the kind already.
pub fn error_headline(error: &str, kind: Option<&str>) -> String {
    let cause = error_cause(error, kind);
    match kind.filter(|kind| !cause.contains(last_path_segment(kind))) {
        Some(kind) if cause.is_empty() => kind.to_owned(),
        Some(kind) => format!("{kind}: {cause}"),
        None => cause,
    }
}

/// Returns the lines of the exception that was finally raised, without the exceptions that Python handled before it.
/// For an exception group, returns only the lines of one member.
fn raised_exception_lines(error: &str) -> Vec<&str> {
    let mut lines: Vec<_> = error.trim_end().lines().collect();
    for _ in 0..=MAX_GROUP_DEPTH {
        let is_mark = |line: &&str| CHAIN_MARKS.iter().any(|mark| line.starts_with(mark));
        lines.drain(..lines.iter().rposition(is_mark).map_or(0, |at| at + 1));
        let Some(member) = first_exception_in_group(&lines) else {
            break;
        };
        lines = member;
    }
    lines
}

/// Returns the lines of the first exception in a Python exception group, without their `| ` margin. If the start of the
/// text is cut off, returns the lines of the group's last exception.
fn first_exception_in_group<'a>(lines: &[&'a str]) -> Option<Vec<&'a str>> {
    let is_rule =
        |line: &str| line.starts_with("  ") && line.trim_start().starts_with("+---") && line.ends_with('-');
    let opens = |line: &&str| line.trim_start() == "+-+---------------- 1 ----------------";
    let (rest, margin) = if let Some(at) = lines.iter().position(opens) {
        (&lines[at + 1..], indent(lines[at]) + 2)
    } else {
        let (last, before) = lines.split_last().filter(|(last, _)| is_rule(last))?;
        (before.rsplit(|line| is_rule(line)).next()?, indent(last))
    };
    let own = rest
        .iter()
        .take_while(|line| !(is_rule(line) && indent(line) == margin));
    let member: Vec<_> = own
        .map(|&line| {
            line.trim_start()
                .strip_prefix("| ")
                .filter(|_| indent(line) == margin)
                .unwrap_or(line)
        })
        .collect();
    member.iter().any(|line| has_words(line)).then_some(member)
}

/// Returns the index of the first line that begins with the error type `kind`. Ignores module prefixes of the type's
/// name.
fn find_line_with_kind(lines: &[&str], kind: &str) -> Option<usize> {
    lines.iter().position(|line| {
        error_type_name(line).is_some_and(|name| last_path_segment(name) == last_path_segment(kind))
    })
}

fn guess_cause_line(lines: &[&str]) -> Option<usize> {
    let is_flush = |line: &str| indent(line) == 0 && has_words(line);
    let names_error = |line: &&str| {
        line.contains(':')
            && error_type_name(line)
                .is_some_and(|name| name.ends_with("Error") || name.ends_with("Exception"))
    };
    let of_python = || {
        let frame = lines.iter().rposition(|line| is_python_frame(line))?;
        (frame..lines.len()).find(|at| is_flush(lines[*at]))
    };
    let of_stack = || {
        let frame = lines.iter().rposition(|line| is_stack_frame(line))?;
        let last = lines[..frame].iter().rposition(|line| is_flush(line))?;
        // Find the first line that can belong to the message. It follows the previous stack frame, or the `^` that
        // Node.js prints under a quoted source line.
        let ends_other = |line: &&str| is_stack_frame(line) || line.trim_start().starts_with('^');
        let first = lines[..last].iter().rposition(ends_other).map_or(0, |at| at + 1);
        let has_type = |at: &usize| lines[*at].contains(':') && error_type_name(lines[*at]).is_some();
        (first..=last)
            .find(|at| names_error(&lines[*at]))
            .or_else(|| (first..=last).rfind(has_type))
            .or(Some(last))
    };
    let is_plain = |line: &&str| is_flush(line) && !line.ends_with(':') && !line.starts_with("Node.js v");
    of_python()
        .or_else(of_stack)
        .or_else(|| lines.iter().rposition(names_error))
        .or_else(|| lines.iter().rposition(is_plain))
        .or_else(|| lines.iter().rposition(|line| has_words(line)))
        .or(lines.len().checked_sub(1))
}

/// Returns the first word of a line such as `shop.Gone: order 7`, `Gone` or `Error [ERR_X]: text`.
fn error_type_name(line: &str) -> Option<&str> {
    let name = line.split(':').next()?.split(" [").next()?;
    (!name.is_empty() && !name.contains(char::is_whitespace)).then_some(name)
}

fn last_path_segment(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

fn strip_cause_prefix(line: &str) -> Option<&str> {
    CAUSE_MARKS
        .iter()
        .find_map(|mark| line.trim_start().strip_prefix(mark))
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn has_words(line: &str) -> bool {
    line.contains(char::is_alphanumeric)
}

fn is_python_frame(line: &str) -> bool {
    line.starts_with("  File \"")
}

fn is_stack_frame(line: &str) -> bool {
    indent(line) > 0 && line.trim_start().starts_with("at ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_FRAMES: &str =
        "Traceback (most recent call last):\n  File \"a.py\", line 3, in bill\n    x()\n";
    const EXCEPTION_GROUP: &str = r#"+ Exception Group Traceback (most recent call last):
  |   File "a.py", line 9, in bill
  | ExceptionGroup: outer (2 sub-exceptions)
  +-+---------------- 1 ----------------
    | ExceptionGroup: inner (1 sub-exception)
    +-+---------------- 1 ----------------
      | KeyError: 'cached'
      |
      | During handling of the above exception, another exception occurred:
      |
      | Traceback (most recent call last):
      |   File "a.py", line 5, in load
      | Gone: order 7
      +------------------------------------
    +---------------- 2 ----------------
    | Late: order 8
    +------------------------------------"#;

    /// Asserts that the cause is `expected`, both with the worker's `kind` and when the kind has to be guessed.
    #[track_caller]
    fn assert_cause(error: &str, kind: &str, expected: &str) {
        assert_eq!(error_cause(error, Some(kind)), expected);
        assert_eq!(error_cause(error, None), expected);
    }

    #[test]
    fn a_handled_exception_is_not_blamed() {
        for mark in CHAIN_MARKS {
            let handled = format!("{SAMPLE_FRAMES}KeyError: 'cached'\n\n{mark}:\n\n{SAMPLE_FRAMES}");
            assert_cause(
                &format!("{handled}shop.Gone: order 7"),
                "Gone",
                "shop.Gone: order 7",
            );
            assert_cause(
                &format!("{handled}KeyError: 7"),
                "builtins.KeyError",
                "KeyError: 7",
            );
            assert_cause(&format!("{handled}Gone"), "Gone", "Gone");
        }
    }

    #[test]
    fn later_lines_of_a_message_are_not_blamed() {
        assert_cause(
            &format!("{SAMPLE_FRAMES}Gone: order 7\nKeyError: x\ncaused by y"),
            "Gone",
            "Gone: order 7",
        );
        assert_cause(
            "DbError: \n\nno row\nTypeError: x\n    at a",
            "DbError",
            "DbError: no row",
        );
        let quoting = format!("{SAMPLE_FRAMES}Remote: failed\n{SAMPLE_FRAMES}KeyError: x");
        assert_eq!(error_cause(&quoting, Some("Remote")), "Remote: failed");
    }

    #[test]
    fn a_group_is_named_by_a_member() {
        assert_cause(EXCEPTION_GROUP, "ExceptionGroup", "Gone: order 7");
        assert_cause(
            &EXCEPTION_GROUP[EXCEPTION_GROUP.len() - 200..],
            "ExceptionGroup",
            "Late: order 8",
        );
        assert_cause(
            &format!("{EXCEPTION_GROUP}\n\n{}\n\n{SAMPLE_FRAMES}Own: x", CHAIN_MARKS[0]),
            "Own",
            "Own: x",
        );
    }

    #[test]
    fn a_stack_is_named_by_its_error_and_its_innermost_cause() {
        for mark in ["caused by ", "  [cause]: "] {
            let stack = format!(
                "Unpaid: order 7\n    at a\n{mark}TypeError: fetch failed\n    at b\n{mark}Error: refused\n    at c"
            );
            assert_cause(&stack, "Unpaid", "Unpaid: order 7, caused by Error: refused");
        }
    }

    #[test]
    fn an_empty_kind_names_no_line() {
        assert_cause("Connecting...\nOSError: refused", "", "OSError: refused");
    }

    #[test]
    fn a_headline_has_the_kind_once() {
        let headlines = ["order 7", "Gone: order 7", ""].map(|error| error_headline(error, Some("Gone")));
        assert_eq!(headlines, ["Gone: order 7", "Gone: order 7", "Gone"]);
    }
}
