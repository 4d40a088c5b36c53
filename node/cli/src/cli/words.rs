//! Prepares the words of the command line for clap, which treats every word with a leading `-` as options.
//!
//! A word that cannot be an option, such as `-5` or `"-hot day"`, becomes part of the message text. A word that looks
//! like a mistyped option is an error.

use std::ffi::OsString;

use clap::{Arg, Command};

const TEXT_HINT: &str = "if it is part of the message, put `--` before the message";

enum Kind<'a> {
    Text,
    Help,
    /// The word contains one or more options. The field is `Some(option)` if `option` expects the next word as its
    /// value.
    Options(Option<&'a Arg>),
    Unknown,
}

/// Returns the words for clap. `words` starts with the program's name.
pub(super) fn prepare(mut root: Command, mut words: Vec<OsString>) -> Result<Vec<OsString>, String> {
    root.build();
    move_command_first(&root, &mut words);
    let Some(mut command) = words.get(1).and_then(|name| root.find_subcommand(name)) else {
        return Ok(words);
    };
    let mut names = 2;
    if command.get_name() == "jobs"
        && let Some(action) = move_action_first(command, &mut words)
    {
        (command, names) = (action, 3);
    }
    if command.get_positionals().all(|arg| arg.get_id() != "topic") {
        return Ok(words);
    }
    let takes_message = command.get_positionals().any(|arg| arg.get_id() == "message");
    let hint = if takes_message { TEXT_HINT } else { "see --help" };
    let mut words = words.into_iter().peekable();
    let mut options: Vec<OsString> = words.by_ref().take(names).collect();
    let (mut texts, mut help) = (Vec::new(), None);
    while let Some(word) = words.next().filter(|word| word != "--") {
        let shown = word.to_string_lossy().into_owned();
        if let Some(option) = with_typographic_dash(command, &shown) {
            return Err(format!(
                "`{shown}` begins with a typographic dash; type --{option} ({hint})"
            ));
        }
        match kind(command, &shown) {
            Kind::Text => texts.push(word),
            Kind::Unknown => return Err(format!("unexpected argument '{shown}' found ({hint})")),
            Kind::Help => {
                // Remember a help flag that could be meant as message text: any `-h`, or a `--help` that is not the
                // last word. A final `--help` always asks for help.
                help = help.or((shown == "-h" || words.peek().is_some()).then_some(shown));
                options.push(word);
            }
            Kind::Options(None) => options.push(word),
            // The value of an option such as `--paused` is optional. Do not take the next option or `--` as that value.
            Kind::Options(Some(option))
                if option.get_num_args().is_some_and(|count| count.min_values() == 0)
                    && words
                        .peek()
                        .is_none_or(|next| next.as_encoded_bytes().starts_with(b"-")) =>
            {
                options.push(word);
            }
            Kind::Options(Some(option)) => {
                let mut value = words
                    .next()
                    .ok_or_else(|| format!("a value is required for '{option}' (see --help)"))?;
                // Reject a trailing comma: in `--addr a:1, b:1`, the second address would become the topic or a part of
                // the message.
                if option.get_id() == "addr" && value.as_encoded_bytes().ends_with(b",") {
                    return Err("--addr ends with a comma; write the addresses without spaces".to_owned());
                }
                // Join a date and a following time into one value. They arrive as two words if the user copied them
                // from `wiber history` without quotes.
                let is_at = option.get_id() == "at";
                if ((option.get_id() == "since" && is_number_with(&value, '-')) || (is_at && is_day(&value)))
                    && let Some(time) = words.next_if(|next| is_number_with(next, ':'))
                {
                    value.extend([" ".into(), time]);
                }
                if is_at && let Some(rest) = words.next_if(may_end_a_time) {
                    return Err(format!(
                        "if `{}` belongs to --at, put the whole time in quotes ({hint})",
                        rest.display()
                    ));
                }
                options.extend([word, value]);
            }
        }
    }
    texts.extend(words);
    if let Some(help) = help.filter(|_| takes_message && texts.len() > 1) {
        return Err(format!("nothing was sent, because {help} asks for help ({hint})"));
    }
    Ok([options, vec!["--".into()], texts].concat())
}

/// Turns `wiber --addr A status` into `wiber status --addr A`, and likewise for `--config` and the login.
fn move_command_first(root: &Command, words: &mut [OsString]) {
    let mut at = 1;
    while let Some(word) = words.get(at).and_then(|word| word.to_str()) {
        match word.split('=').next() {
            Some("--addr" | "--config" | "--tls-ca" | "--user" | "--password-file") => {
                at += if word.contains('=') { 1 } else { 2 };
            }
            _ if root.find_subcommand(word).is_some() => return words[1..=at].rotate_right(1),
            _ => return,
        }
    }
}

/// Moves the action of `wiber jobs` before the options, and returns the action. The default action is `list`.
fn move_action_first<'a>(jobs: &'a Command, words: &mut Vec<OsString>) -> Option<&'a Command> {
    let mut at = 2;
    loop {
        match kind(jobs, &words.get(at)?.to_string_lossy()) {
            Kind::Help => return None,
            Kind::Options(valued) => at += 1 + usize::from(valued.is_some()),
            Kind::Text | Kind::Unknown => break,
        }
    }
    if jobs.find_subcommand(&words[at]).is_none() {
        words.insert(at, "list".into());
    }
    words[2..=at].rotate_right(1);
    jobs.find_subcommand(&words[2])
}

fn kind<'a>(command: &'a Command, word: &str) -> Kind<'a> {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
    let Some(name) = name.filter(|name| name.starts_with(|c: char| c.is_ascii_alphabetic())) else {
        return Kind::Text;
    };
    if matches!(word, "-h" | "--help") {
        return Kind::Help;
    }
    let no_option = |name: &str| {
        if name.contains(char::is_whitespace) {
            Kind::Text
        } else {
            Kind::Unknown
        }
    };
    if word.starts_with("--") {
        // Reject an option that is quoted together with its value, such as `"--addr a:1"`, so that it is not published
        // as a message.
        if let Some((first, _)) = name.split_once(char::is_whitespace)
            && command.get_arguments().any(|arg| arg.get_long() == Some(first))
        {
            return Kind::Unknown;
        }
        let long = name.split('=').next().unwrap_or_default();
        return match command.get_arguments().find(|arg| arg.get_long() == Some(long)) {
            Some(option) => {
                Kind::Options((long == name && option.get_action().takes_values()).then_some(option))
            }
            None => no_option(long),
        };
    }
    for (at, letter) in name.char_indices() {
        let option = command
            .get_arguments()
            .find(|arg| arg.get_short() == Some(letter));
        let Some(option) = option.filter(|_| letter != 'h') else {
            return no_option(name);
        };
        if option.get_action().takes_values() {
            let value = &name[at + 1..];
            // Decide whether the rest of the word is this option's value. If the rest contains white space, it counts
            // as a value only if it looks like a header (`-Hkind=a b`) or a template (`-f%o %s`).
            let is_value = match value.split_once(char::is_whitespace) {
                Some(_) if option.get_id() == "format" => value.contains(['%', '\\']),
                Some((first, _)) => {
                    first.contains(['=', ':']) || (first.is_empty() && value.contains(['=', ':']))
                }
                None => true,
            };
            return if is_value {
                Kind::Options(value.is_empty().then_some(option))
            } else {
                Kind::Text
            };
        }
    }
    Kind::Options(None)
}

/// Recognises an option whose `--` a word processor or a chat has replaced with a typographic dash, as in `—json`.
/// Returns the option's name.
fn with_typographic_dash<'a>(command: &'a Command, word: &str) -> Option<&'a str> {
    let name = word
        .strip_prefix(['–', '—', '−'])?
        .trim_start_matches(['–', '−', '-']);
    let mut longs = command.get_arguments().filter_map(Arg::get_long);
    longs.find(|long| name.split('=').next() == Some(long))
}

fn is_day(word: &OsString) -> bool {
    let text = word.to_string_lossy().to_lowercase();
    matches!(text.as_str(), "today" | "tomorrow")
        || (text.matches(['-', '/', '.']).count() == 2 && !text.contains(':'))
}

/// Returns whether `word` looks like the end of a time: `am`, `pm`, `utc`, `gmt` or an offset such as `+02:00`. If this
/// word were treated as message text, the time would silently be off by hours.
fn may_end_a_time(word: &OsString) -> bool {
    let text = word.to_string_lossy().to_lowercase();
    let offset = text.strip_prefix(['+', '-']);
    matches!(text.as_str(), "am" | "pm" | "utc" | "gmt")
        || offset.is_some_and(|time| is_number_with(&time.into(), ':'))
}

fn is_number_with(word: &OsString, separator: char) -> bool {
    let word = word.to_string_lossy();
    word.contains(separator)
        && word
            .split([separator, '.'])
            .all(|part| part.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    /// Runs `prepare` on a command line whose words are separated by `|`.
    fn prepared(line: &str) -> Result<String, String> {
        let words = format!("wiber|{line}").split('|').map(OsString::from).collect();
        let words = prepare(crate::cli::Args::command(), words)?;
        Ok(words[1..].join("|".as_ref()).into_string().unwrap())
    }

    #[test]
    fn a_word_that_cannot_be_an_option_is_text() {
        for command in ["pub", "request", "reply"] {
            for text in [
                "-hot day",
                "-Hello you",
                "-fine day",
                "-v good",
                "- item",
                "-5",
                "->",
                "---",
                "--this is fine",
                "-é",
            ] {
                let words = prepared(&format!("{command}|t|{text}|--addr|a:1"));
                assert_eq!(words, Ok(format!("{command}|--addr|a:1|--|t|{text}")));
            }
        }
    }

    #[test]
    fn an_address_after_a_space_is_not_published() {
        assert!(
            prepared("pub|t|hi|--addr|a:1,|b:1")
                .unwrap_err()
                .contains("comma")
        );
    }

    #[test]
    fn options_stay_options() {
        for (line, expected) in [
            ("pub|t|a|-Hk=x y|-vH|l=1|b", "pub|-Hk=x y|-vH|l=1|--|t|a|b"),
            ("--addr|a:1|--addr=b:1|status", "status|--addr|a:1|--addr=b:1"),
            ("--config|sub|pub|t|hi", "pub|--config|sub|--|t|hi"),
            ("pub|t|a|-Hkind: b", "pub|-Hkind: b|--|t|a"),
            ("work|t|--paused|--|cat", "work|--paused|--|t|cat"),
            ("pub|t|--file=a b", "pub|--file=a b|--|t"),
            ("pub|t|--|-h|--", "pub|--|t|-h|--"),
            ("pub|t|hi|--help", "pub|--help|--|t|hi"),
            ("request|t|-fat %o|a", "request|-fat %o|--|t|a"),
            (
                "sub|--since|2026-11-27|14:38:30.123|t",
                "sub|--since|2026-11-27 14:38:30.123|--|t",
            ),
            ("pub|t|--at|tomorrow|9:00|hi", "pub|--at|tomorrow 9:00|--|t|hi"),
            ("pub|t|--at|8:55|9:00", "pub|--at|8:55|--|t|9:00"),
            ("sub|--since|10m|14:38", "sub|--since|10m|--|14:38"),
        ] {
            assert_eq!(prepared(line).unwrap(), expected);
        }
    }

    #[test]
    fn a_word_that_may_be_an_option_is_refused_with_the_way_out() {
        for line in [
            "-hot|day",
            "df|-h",
            "try|--help|first",
            "hi|--jsno",
            "—file|f",
            "-vh",
            "--at|2:30|pm|tea",
            "hi|--addr a:1",
            "hi|--json --expect 5",
        ] {
            let error = prepared(&format!("pub|t|{line}")).unwrap_err();
            assert!(error.contains(TEXT_HINT), "{error}");
        }
    }
}
