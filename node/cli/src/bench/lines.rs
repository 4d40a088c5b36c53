//! Generates the lines of a load quickly, by copying a prepared line and changing only its sequence number.

/// The number of hexadecimal digits of a sequence number.
const SEQUENCE_DIGITS: usize = 12;
/// The characters of the generated message text. The text is hard to compress, and is the same in every run.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-";

/// The subject on which a NATS server answers.
pub const NATS_INBOX: &str = "answers";

/// Generates `PUB` lines that all have the same length.
pub(super) struct Lines {
    line: Vec<u8>,
    /// Where in `line` to write the sequence number, as byte positions. One is in the message's id, unless the nodes
    /// generate the ids. One is in the text, if the text has at least [`SEQUENCE_DIGITS`] bytes.
    numbers: Vec<usize>,
}

impl Lines {
    /// Prepares lines for messages of `size_bytes`. `own_ids` is the prefix of the messages' ids. If `own_ids` is
    /// `None`, the nodes generate the ids.
    pub(super) fn new(topic: &str, size_bytes: usize, own_ids: Option<&str>) -> Self {
        let mut line = format!("PUB {topic} ").into_bytes();
        let mut numbers = Vec::new();
        if let Some(prefix) = own_ids {
            line.extend_from_slice(format!("--id {prefix}-").as_bytes());
            numbers.push(line.len());
            line.extend_from_slice(&[b'0'; SEQUENCE_DIGITS]);
            line.push(b' ');
        }
        if size_bytes >= SEQUENCE_DIGITS {
            numbers.push(line.len());
        }
        line.extend(text(size_bytes));
        line.push(b'\n');
        Self { line, numbers }
    }

    /// Prepares messages of `size_bytes` in the protocol of NATS. They are not numbered.
    pub(super) fn for_nats(subject: &str, size_bytes: usize) -> Self {
        let mut line = format!("PUB {subject} {NATS_INBOX} {size_bytes}\r\n").into_bytes();
        line.extend(text(size_bytes).chain(*b"\r\n"));
        Self {
            line,
            numbers: Vec::new(),
        }
    }

    /// Appends the lines of `count` messages, numbered from `first`.
    pub(super) fn append(&self, out: &mut Vec<u8>, first: u64, count: usize) {
        for number in (first..).take(count) {
            let start = out.len();
            out.extend_from_slice(&self.line);
            for at in &self.numbers {
                put_number(&mut out[start + at..start + at + SEQUENCE_DIGITS], number);
            }
        }
    }
}

fn put_number(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 0xf) as usize];
        number >>= 4;
    }
}

/// Returns the sequence number at the start of a message's text, or `None` if there is none.
pub fn parse_sequence_number(text: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(text.get(..SEQUENCE_DIGITS)?).ok()?;
    u64::from_str_radix(digits, 16).ok()
}

fn text(size_bytes: usize) -> impl Iterator<Item = u8> {
    let mut state: u64 = 0x9e37_79b9_7f4a_7c15;
    (0..size_bytes).map(move |_| {
        // The random number generator xorshift64 (Marsaglia 2003).
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        LETTERS[(state >> 58) as usize]
    })
}

#[cfg(test)]
mod tests {
    use wiber_protocol::command::Command;

    use super::*;

    #[test]
    fn lines_are_publishes_of_the_requested_size() {
        for (size, ids) in [
            (1, None),
            (11, Some("p")),
            (12, None),
            (256, Some("p")),
            (16_384, None),
        ] {
            let lines = Lines::new("t", size, ids);
            let mut out = Vec::new();
            lines.append(&mut out, 0xabc, 2);
            assert_eq!(out.len(), 2 * lines.line.len());
            for (line, number) in out.chunks(lines.line.len()).zip(0xabc..) {
                let line = line.strip_suffix(b"\n").unwrap();
                let Ok(Command::Pub { topic, id, text }) = Command::parse(line) else {
                    panic!("no publish");
                };
                assert_eq!((topic, text.len()), ("t", size));
                assert_eq!(
                    id.map(str::to_owned),
                    ids.map(|prefix| format!("{prefix}-{number:012x}"))
                );
                assert_eq!(
                    parse_sequence_number(text.as_bytes()),
                    (size >= SEQUENCE_DIGITS).then_some(number)
                );
            }
        }
    }
}
