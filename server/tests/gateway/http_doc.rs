//! Runs the `curl` commands in `docs/http.md`, and compares each answer with the line after the command. In this line,
//! `…` stands for any text.

use crate::{home::Home, http::ask};

const DOCUMENT: &str = include_str!("../../../docs/http.md");

/// Splits a command into words like a shell. Supports single quotes, but no double quotes.
fn words(command: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for sign in command.chars() {
        match sign {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            sign => words.last_mut().unwrap().push(sign),
        }
    }
    words
}

/// Sends the request of a curl command and returns the body of the answer. Supports only the options that
/// `docs/http.md` uses.
fn run(home: &Home, command: &str) -> String {
    let mut words = words(command).into_iter();
    assert_eq!(words.next().as_deref(), Some("curl"));
    let (mut method, mut body, mut lines, mut url) = (None, None, Vec::new(), None);
    while let Some(word) = words.next() {
        match word.as_str() {
            "-X" => method = words.next(),
            "-d" | "--data-binary" => body = words.next(),
            "-H" => {
                let line = words.next().unwrap();
                let (name, value) = line.split_once(": ").unwrap();
                lines.push((name.to_owned(), value.to_owned()));
            }
            _ => url = Some(word),
        }
    }
    let url = url.unwrap();
    let path = url.strip_prefix("http://127.0.0.1:8080").unwrap();
    let default = if body.is_some() { "POST" } else { "GET" };
    let lines: Vec<_> = lines
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    let method = method.as_deref().unwrap_or(default);
    let answer = ask(home.port, method, path, &lines, body.unwrap_or_default());
    answer.text().to_owned()
}

/// Returns whether `text` matches `pattern`, in which each `…` stands for any text.
fn fits(pattern: &str, text: &str) -> bool {
    let mut parts: Vec<&str> = pattern.split('…').collect();
    let last = parts.pop().unwrap();
    let Some(first) = parts.first() else {
        return text == last;
    };
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };
    for part in &parts[1..] {
        let Some((_, behind)) = rest.split_once(part) else {
            return false;
        };
        rest = behind;
    }
    rest.ends_with(last)
}

#[test]
fn the_documented_examples_are_correct() {
    let (real, fake) = (crate::topics::real_node(""), Home::new(1));
    fake.post("/cluster/start", "");
    let mut examples = 0;
    let mut lines = DOCUMENT.lines();
    while let Some(line) = lines.next() {
        if let Some(command) = line.strip_prefix("$ ") {
            let expected = lines.next().unwrap();
            // On a busy machine, a real node may not store a request within the example's short timeout.
            let home = if command.contains("timeout_ms") {
                &fake
            } else {
                &real
            };
            let answer = run(home, command);
            assert!(
                fits(expected, &answer),
                "{command}\nexpected {expected}\ngot      {answer}"
            );
            examples += 1;
        }
    }
    assert!(examples > 10, "the document contains examples");
}

#[test]
fn a_pattern_matches_any_text_for_an_ellipsis() {
    assert!(fits("a…c", "abc") && fits("a…c…e", "abcde") && fits("same", "same"));
    assert!(!fits("a…c", "abd") && !fits("same", "same too") && !fits("a…c…e", "abde"));
}
