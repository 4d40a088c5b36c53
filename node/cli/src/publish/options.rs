//! The options of `wiber pub`. They also determine where the messages come from.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use clap::Args;
use wiber_client::{Client, DEFAULT_RESULT_TTL, HEADER_RESULT_TTL, Publish};
use wiber_protocol::{
    line::{check_headers, check_message},
    record::LARGEST_BODY_BYTES,
};

use super::record_options::RecordOptions;
use crate::{
    exit::{UsageError, usage_error},
    exit_codes,
    nodes::NodesOptions,
    topic, when,
};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Examples:\n  wiber pub lobby hello there\n  seq 1000 | wiber pub numbers\n  \
         wiber pub pictures --whole --file cat.jpg --header content-type=image/jpeg\n  \
         wiber pub balance 'add 5' --expect 41\n  wiber pub presence --key ada --ttl 30s online\n  wiber pub words hello --wait-result\n  \
         wiber pub --queue mails 'welcome, Ada'\n\n",
        exit_codes!("if every message was stored", "if a message failed, its outcome is unknown, or --wait-result got no result")
    )
)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct PubOptions {
    /// The topic
    #[arg(value_parser = topic::topic_name)]
    pub(super) topic: String,
    /// The message; several words are joined by spaces. Without a message, or with `-`, each line of stdin is a message. Blank
    /// lines are skipped. Put `--` before a message that looks like an option
    message: Vec<String>,
    /// Publish each line of this file as a message
    #[arg(long, value_name = "FILE", conflicts_with = "message")]
    pub(super) file: Option<PathBuf>,
    /// Publish the message, the whole file or all of stdin unchanged, as one message with any number of lines
    #[arg(short, long)]
    whole: bool,
    /// Add the messages as jobs to the queue of this name, and create the queue if it is missing
    #[arg(long)]
    pub(super) queue: bool,
    /// The message's id. The cluster stores a message once, however often it is sent with the same id [default: random]
    #[arg(long, value_parser = topic::id)]
    pub(super) id: Option<String>,
    /// Add a header to every message; may be repeated
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(super) headers: Vec<(String, String)>,
    /// Store the message only if the topic's newest offset is N (0: it never had a record)
    #[arg(long, value_name = "N")]
    pub(super) expect: Option<u64>,
    #[command(flatten)]
    pub(super) record: RecordOptions,
    #[command(flatten)]
    pub(super) result: ResultOptions,
    /// Give up if no message is acknowledged for this long, such as `10s` or `500ms`
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timeout)]
    pub(super) timeout: Duration,
    /// Print every stored message's id and offset
    #[arg(short, long, conflicts_with = "json")]
    pub(super) verbose: bool,
    /// Print the result of every message as JSON, one object per line
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) nodes: NodesOptions,
}

/// Where the messages come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// One message, from the words of the command line.
    Text(String),
    /// One message, unchanged: the words of the command line, a whole file or all of stdin.
    Whole,
    /// One message for each line of a file or of stdin.
    Lines,
}

impl PubOptions {
    /// Returns the file to read. `None` means stdin.
    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Returns the message text that was given as command-line arguments, if any.
    fn text(&self) -> Option<String> {
        (!self.message.is_empty() && self.message != ["-"]).then(|| self.message.join(" "))
    }

    /// Returns a message with the headers and the other options of the command line.
    pub(super) fn message(&self, id: &str, body: Vec<u8>) -> Publish {
        let mut message = Publish::new(&self.topic, body)
            .id(id)
            .options(self.record.resolve())
            .deadline(self.timeout);
        for (key, value) in &self.headers {
            message = message.header(key, value);
        }
        if let Some(offset) = self.expect {
            message = message.expect(offset);
        }
        message
    }

    pub(super) fn source(&self) -> Result<Source, UsageError> {
        let record = self.record.resolve();
        let checked = check_headers(&self.headers).and_then(|()| record.check(self.expect));
        checked.map_err(|error| usage_error(topic::error_text(error)))?;
        let source = match self.text() {
            _ if self.whole => Source::Whole,
            None if record.ends_key && self.message.is_empty() && self.file.is_none() => {
                Source::Text(String::new())
            }
            Some(text) if record.key.is_some() && text.is_empty() => Source::Text(text),
            None => Source::Lines,
            Some(text) => {
                check_text(&text).map_err(usage_error)?;
                Source::Text(text)
            }
        };
        if source == Source::Lines && (self.id.is_some() || self.expect.is_some()) {
            return Err(usage_error(
                "--id and --expect need a single message: words on the command line, or --whole",
            ));
        }
        if source == Source::Lines && (record.ends_key || record.expect_key.is_some()) {
            return Err(usage_error(
                "--end-key and --expect-key need a single message: words, or --whole",
            ));
        }
        if self.result.wait_result {
            if source == Source::Lines {
                return Err(usage_error(
                    "--wait-result needs a single message: words, or --whole",
                ));
            }
            Client::check_result_topic(&self.topic).map_err(usage_error)?;
        }
        Ok(source)
    }

    /// Returns the message of `--whole`.
    pub(super) async fn read_whole(&self) -> anyhow::Result<Vec<u8>> {
        if let Some(text) = self.text() {
            return Ok(text.into_bytes());
        }
        read_whole(self.file()).await
    }
}

/// Reads the whole file, or all of stdin, as one message. Stops one byte past the maximum message size. That extra byte
/// is enough for the client to reject the message as too large.
pub(crate) async fn read_whole(file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    let path = file.map(Path::to_owned);
    let read = move || {
        let read = |source: &mut dyn Read| {
            let mut bytes = Vec::new();
            let bound = LARGEST_BODY_BYTES as u64 + 1;
            source.take(bound).read_to_end(&mut bytes).map(|_| bytes)
        };
        match &path {
            Some(path) => File::open(path)
                .and_then(|mut file| read(&mut file))
                .with_context(|| format!("cannot read {}", path.display())),
            None => read(&mut io::stdin()).context("cannot read stdin"),
        }
    };
    // Reading from a terminal or a file blocks the thread, so use another thread.
    tokio::task::spawn_blocking(read).await?
}

/// Checks that `text` can be published as one line; the error explains why not.
pub(super) fn check_text(text: &str) -> Result<(), &'static str> {
    match check_message(text) {
        Ok(()) => Ok(()),
        Err(_) if text.trim().is_empty() => Err("the message is empty"),
        Err(_) if text.trim().contains('\n') => {
            Err("the message has more than one line; add --whole to publish it as one message")
        }
        Err(_) => Err(super::lines::LINE_TOO_LONG_ERROR),
    }
}

/// Parses a `KEY=VALUE` header, or `KEY: VALUE` as curl takes it.
pub(crate) fn header(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once(['=', ':'])
        .ok_or("a header has the form KEY=VALUE")?;
    let is_padded = text[key.len()..].starts_with(':') || key.ends_with(' ');
    let value = if is_padded { value.trim_start() } else { value };
    let header = (key.trim().to_owned(), value.to_owned());
    match check_headers(std::slice::from_ref(&header)) {
        Ok(()) => Ok(header),
        Err(_) => Err("a key has 1 to 64 characters of A-Z a-z 0-9 . _ -, and key and value together at most 8192 bytes".to_owned()),
    }
}

/// Parses a timeout between 1 ms and one day.
pub(crate) fn timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = when::time_span(text)?;
    if (Duration::from_millis(1)..=Duration::from_hours(24)).contains(&timeout) {
        Ok(timeout)
    } else {
        Err("a timeout is between 1ms and 86400s")
    }
}

#[derive(Clone, Debug, Args)]
pub(super) struct ResultOptions {
    /// Wait for the result of this job for up to --timeout, and print it. Fails if the job is dead, cancelled or lost
    #[arg(long, help_heading = "Results of jobs")]
    pub(super) wait_result: bool,
    /// How long each job's result is stored [default with --wait-result: 1h]
    #[arg(long, value_name = "TIME", value_parser = when::span_ms, help_heading = "Results of jobs")]
    pub result_ttl: Option<u64>,
    /// Wait for the result of this group [default: `workers`, or else the topic's only group]
    #[arg(long, value_parser = topic::group, requires = "wait_result", help_heading = "Results of jobs")]
    pub group: Option<String>,
}

impl ResultOptions {
    /// If the options ask for the job's result, adds the header `HEADER_RESULT_TTL` to `headers`.
    pub(super) fn add_result_header(&self, headers: &mut Vec<(String, String)>) {
        let lacks_header = self.wait_result && !headers.iter().any(|(key, _)| key == HEADER_RESULT_TTL);
        let default_ms = lacks_header.then_some(DEFAULT_RESULT_TTL.as_millis());
        let ttl_ms = self.result_ttl.map(|ms| u128::from(ms.max(1))).or(default_ms);
        headers.extend(ttl_ms.map(|ms| (HEADER_RESULT_TTL.to_owned(), ms.to_string())));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct TestArgs {
        #[command(flatten)]
        options: PubOptions,
    }

    fn options(words: &[&str]) -> Result<PubOptions, String> {
        let parsed = TestArgs::try_parse_from([&["pub"], words].concat());
        parsed.map(|only| only.options).map_err(|error| error.to_string())
    }

    fn source(words: &[&str]) -> Result<Source, String> {
        options(words)?.source().map_err(|error| error.to_string())
    }

    #[test]
    fn words_are_one_message_and_a_dash_or_no_words_mean_stdin() {
        let text = |text: &str| Ok(Source::Text(text.to_owned()));
        assert_eq!(source(&["t", "hello", "there"]), text("hello there"));
        assert_eq!(source(&["t", "--", "--file"]), text("--file"));
        assert_eq!(source(&["t"]), Ok(Source::Lines));
        assert_eq!(source(&["t", "-"]), Ok(Source::Lines));
        assert_eq!(source(&["t", "--whole", "--id", "m"]), Ok(Source::Whole));
        assert_eq!(source(&["t", " "]), Err("the message is empty".to_owned()));
        assert_eq!(
            source(&["t", "a\nb"]),
            Err("the message has more than one line; add --whole to publish it as one message".to_owned())
        );
    }

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        for words in [
            &["t", "--id", "m-1"][..],
            &["t", "--id", "m-1", "-"],
            &["t", "--expect", "5"],
            &["t", "--key", "k", "--expect-key", "5"],
            &["t", "--end-key"],
            &["t", "--wait-result"],
            &["t", "hi", "--group", "g"],
            &["t", "hi", "--key", ""],
            &["t", "hi", "--ttl", "0s"],
            &["t", "--ttl", "10", "minutes"],
            &["t", "hi", "--delay", "1s", "--expect", "0"],
            &["t", "--id", "two words", "hi"],
            &["t", "--file", "f", "hi"],
            &["t", "hi", "--header", "a=1", "--header", "a=2"],
            &["t", "hi", "--header", "a b=1"],
            &["t", "hi", "--header", "a"],
            &["two words", "hi"],
            &["t", "hi", "-v", "--json"],
            &["t", "hi", "--timeout", "soon"],
            &["t", "hi", "--timeout", "0"],
            &[],
        ] {
            assert!(source(words).is_err(), "{words:?}");
        }
    }

    #[test]
    fn a_header_may_be_written_as_for_curl() {
        for text in ["url=a:b=c", "url: a:b=c", "url = a:b=c"] {
            assert_eq!(header(text), Ok(("url".to_owned(), "a:b=c".to_owned())));
        }
    }

    #[test]
    fn a_timeout_has_a_unit_or_is_seconds() {
        let check = |text, expected_ms| assert_eq!(timeout(text), Ok(Duration::from_millis(expected_ms)));
        check("10s", 10_000);
        check("10", 10_000);
        check("0.5", 500);
        check("250ms", 250);
        check("2m", 120_000);
        for wrong in ["", "s", "-1", "NaN", "inf", "1y", "25h"] {
            assert!(timeout(wrong).is_err(), "{wrong}");
        }
    }
}
