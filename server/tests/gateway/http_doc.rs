//! Runs the `curl` commands in `docs/reference/http.md`, and compares each answer with the line after the command. In
//! this line, `…` stands for any text. In a command, `$R` stands for the last receipt.

use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    ellipsis::{assert_matches_pattern, matches_pattern},
    home::{TestGateway, real_node},
    http::send_request,
};

const DOCUMENT: &str = include_str!("../../../docs/reference/http.md");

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
/// `docs/reference/http.md` uses.
fn run(home: &TestGateway, command: &str) -> String {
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
    let answer = send_request(home.port, method, path, &lines, body.unwrap_or_default());
    answer.text().to_owned()
}

#[test]
fn the_documented_examples_are_correct() {
    let home = real_node("");
    let (mut examples, mut receipt) = (0, String::new());
    let mut lines = DOCUMENT.lines();
    while let Some(line) = lines.next() {
        if let Some(command) = line.strip_prefix("$ ") {
            let expected = lines.next().unwrap();
            if command.contains("timeout_ms") {
                // Retry, because on a busy machine a node may not store the request within the example's short timeout.
                // Use a separate cluster, so that the retries do not affect the later examples.
                let other = real_node("");
                wait_for(expected, TIMEOUT, || {
                    matches_pattern(expected, &run(&other, command)).then_some(())
                });
            } else {
                let answer = run(&home, &command.replace("$R", &receipt));
                assert_matches_pattern(&answer, expected);
                if let Some((_, rest)) = answer.split_once(r#""receipt":""#) {
                    rest.split('"').next().unwrap().clone_into(&mut receipt);
                }
            }
            examples += 1;
        }
    }
    assert!(examples > 10, "the document contains examples");
}
