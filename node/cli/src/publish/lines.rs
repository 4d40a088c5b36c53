//! Reads lines from a file or a pipe in batches, in bounded memory. A batch contains only lines that have already
//! arrived, so lines from a slow pipe are not delayed.

use std::io::{self, ErrorKind, Read};

use tokio::sync::mpsc::{self, error::TryRecvError};
use wiber_client::MAX_TOGETHER;
use wiber_protocol::line::{InputLimits, Line, LineSplitter};

use super::plain_text::{self, PlainText};

pub(super) const LINE_TOO_LONG_ERROR: &str =
    "the message has more than 8 MiB; by default, a cluster takes 1 MiB";
const NUL_ERROR: &str = r"it has NUL bytes; convert UTF-16 without a byte order mark with iconv, pipe items that NUL separates through tr '\0' '\n', or store the bytes unchanged with --whole";
const NOT_TEXT_ERROR: &str =
    "the message is not UTF-8 text; save the file as UTF-8, or publish its bytes with --whole";

/// Maximum number of chunks that are read ahead.
const MAX_WAITING_CHUNKS: usize = 4;
const CHUNK_BYTES: usize = 64 << 10;
/// A batch is complete when it has reached this size.
const BATCH_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NumberedLine {
    /// The line's number in the input, counted from 1.
    pub(crate) number: u64,
    /// The line's text, or why the line cannot be a message.
    pub(crate) text: Result<String, &'static str>,
}

pub(crate) struct Lines {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    plain: PlainText,
    splitter: LineSplitter,
    /// The number of the last line that was returned; 0 before the first line.
    number: u64,
    read_bytes: u64,
    has_ended: bool,
    /// The error texts for a line that is too long, that is not valid text, and that has NUL bytes.
    errors: [&'static str; 3],
}

impl Lines {
    /// Starts to read `source` on a thread of its own, because reads from files and terminals block.
    pub(crate) fn read(source: impl Read + Send + 'static, is_file: bool) -> Self {
        let (sender, chunks) = mpsc::channel(MAX_WAITING_CHUNKS);
        tokio::task::spawn_blocking(move || read_all(source, &sender));
        Self {
            chunks,
            plain: PlainText::new(is_file),
            splitter: LineSplitter::new(InputLimits::LARGEST.line_bytes()),
            number: 0,
            read_bytes: 0,
            has_ended: false,
            errors: [LINE_TOO_LONG_ERROR, NOT_TEXT_ERROR, NUL_ERROR],
        }
    }

    /// Raises the line limit to fit the largest message as JSON, where escaping can turn one byte into six.
    pub(crate) fn for_json(self) -> Self {
        Self {
            plain: PlainText::for_json(),
            splitter: LineSplitter::new(8 * InputLimits::LARGEST.line_bytes()),
            errors: [
                "the line has more than 64 MiB; each record needs a line of its own",
                "the line is not UTF-8 text; save the file as UTF-8",
                "the line has NUL bytes; save the file as UTF-8",
            ],
            ..self
        }
    }

    /// Returns the number of the last line that was returned; 0 before the first line.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The number of bytes received from the source so far.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Returns true if the input was read to its end, false if there may be more lines.
    pub(super) fn has_no_more(mut self) -> bool {
        self.splitter.buffer().is_empty()
            && (self.has_ended || matches!(self.chunks.try_recv(), Err(TryRecvError::Disconnected)))
    }

    /// Returns the next batch, at least one line, or `None` at the end of the input. The last line needs no line end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Vec<NumberedLine>>> {
        loop {
            let batch = self.next_batch();
            if !batch.is_empty() {
                return Ok(Some(batch));
            }
            if self.has_ended {
                return Ok(None);
            }
            if let Some(chunk) = self.chunks.recv().await {
                let chunk = chunk?;
                self.read_bytes += chunk.len() as u64;
                self.splitter
                    .buffer()
                    .extend_from_slice(&self.plain.convert(&chunk, false));
            } else {
                self.has_ended = true;
                self.splitter
                    .buffer()
                    .extend_from_slice(&self.plain.convert(&[], true));
                if !self.splitter.buffer().is_empty() {
                    self.splitter.buffer().extend_from_slice(b"\n");
                }
            }
        }
    }

    /// Takes complete lines from the buffer, until the batch is full or the buffer has no complete line. Skips
    /// blank lines.
    fn next_batch(&mut self) -> Vec<NumberedLine> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < MAX_TOGETHER
            && bytes < BATCH_BYTES
            && let Some(line) = self.splitter.next_line()
        {
            self.number += 1;
            let text = match line {
                Line::TooLong | Line::Body(_) => Err(self.errors[0]),
                Line::Text(line) => match std::str::from_utf8(&line).map(plain_text::message) {
                    Ok(Some(text)) if text.contains('\0') => Err(self.errors[2]),
                    Ok(Some(text)) => Ok(text.to_owned()),
                    Ok(None) => continue,
                    Err(_) => Err(self.errors[1]),
                },
            };
            bytes += text.as_ref().map_or(0, String::len);
            batch.push(NumberedLine {
                number: self.number,
                text,
            });
        }
        batch
    }
}

/// Reads `source` and sends its content in chunks. Stops at the end of the source, after an error, or when the receiver
/// is dropped.
fn read_all(mut source: impl Read, sender: &mpsc::Sender<io::Result<Vec<u8>>>) {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let read = match source.read(&mut chunk) {
            Ok(0) => return,
            Ok(count) => {
                chunk.truncate(count);
                Ok(chunk)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
        let is_last = read.is_err();
        if sender.blocking_send(read).is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all_lines(bytes: Vec<u8>) -> Vec<NumberedLine> {
        let mut lines = Lines::read(io::Cursor::new(bytes), true);
        let mut all = Vec::new();
        while let Some(batch) = lines.next().await.unwrap() {
            assert!(!batch.is_empty() && batch.len() <= MAX_TOGETHER);
            all.extend(batch);
        }
        all
    }

    #[tokio::test]
    async fn lines_are_numbered_and_the_last_needs_no_line_end() {
        let texts = |bytes: &[u8]| {
            let bytes = bytes.to_vec();
            async move {
                let lines = read_all_lines(bytes).await.into_iter();
                lines
                    .map(|line| (line.number, line.text.unwrap()))
                    .collect::<Vec<_>>()
            }
        };
        let line = |number, text: &str| (number, text.to_owned());
        assert_eq!(texts(b"").await, []);
        assert_eq!(texts(b"a\r\nb").await, [line(1, "a"), line(2, "b")]);
        assert_eq!(texts(b"a\n\nb\n").await, [line(1, "a"), line(3, "b")]);
    }

    #[tokio::test]
    async fn an_invalid_line_does_not_hide_the_lines_after_it() {
        let mut bytes = vec![b'x'; 2 * InputLimits::LARGEST.line_bytes()];
        bytes.extend_from_slice(b"\n\xff\nb");
        let lines = read_all_lines(bytes).await;
        let text = |at: usize| lines[at].text.clone();
        assert_eq!(lines.len(), 3);
        assert_eq!(text(0), Err(LINE_TOO_LONG_ERROR));
        assert_eq!(text(1), Err(NOT_TEXT_ERROR));
        assert_eq!((lines[2].number, text(2)), (3, Ok("b".to_owned())));
    }

    #[tokio::test]
    async fn many_lines_are_read_in_batches_without_a_loss() {
        let texts: Vec<String> = (1..=10_000).map(|number| format!("line {number}")).collect();
        let lines = read_all_lines(texts.join("\n").into_bytes()).await;
        assert_eq!(lines.len(), 10_000);
        for (line, number) in lines.iter().zip(1..) {
            assert_eq!((line.number, &line.text), (number, &Ok(format!("line {number}"))));
        }
    }
}
