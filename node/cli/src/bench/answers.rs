//! Parses the answers to publishes without allocating.

/// The answer to a successful publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack<'a> {
    pub id: &'a [u8],
    /// The record's offset; only the leader reports it.
    pub offset: Option<u64>,
}

/// Receives the acknowledgements of a load (a stream of generated publishes), and can stop the load.
pub trait Observer {
    /// Called for each acknowledged message. `number` counts the messages of the load from 0.
    fn acknowledged(&mut self, number: u64, ack: &Ack<'_>);

    /// Returns whether to publish further messages. Called before each batch.
    fn goes_on(&self) -> bool {
        true
    }
}

/// The protocol of a load's connections.
#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Wiber,
    Nats,
}

impl Protocol {
    /// Returns whether a line is the answer to a publish. NATS also sends other lines.
    pub(super) fn is_answer(self, line: &[u8]) -> bool {
        match self {
            Self::Wiber => true,
            Self::Nats => line.starts_with(b"{") || line.starts_with(b"-ERR"),
        }
    }

    /// Parses an answer. Returns `None` if the publish failed.
    pub(super) fn parse(self, line: &[u8]) -> Option<Ack<'_>> {
        match self {
            Self::Wiber => parse(line),
            Self::Nats => line.starts_with(b"{\"stream\"").then_some(Ack {
                id: b"",
                offset: None,
            }),
        }
    }
}

/// Parses one answer line of a node. `line` must not include the line end. Returns `None` if the publish failed. `OK
/// duplicate` counts as a failure, because the load never repeats an id.
fn parse(line: &[u8]) -> Option<Ack<'_>> {
    if let Some(rest) = line.strip_prefix(b"OK published ") {
        let mut fields = rest.split(|byte| *byte == b' ');
        let id = fields.next().filter(|id| !id.is_empty())?;
        let offset = fields.next().and_then(parse_decimal);
        return Some(Ack { id, offset });
    }
    let id = line.strip_prefix(b"OK REDIRECTED ")?;
    (!id.is_empty()).then_some(Ack { id, offset: None })
}

pub fn parse_decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |sum, byte| {
        let digit = byte.wrapping_sub(b'0');
        (digit < 10).then_some(())?;
        sum.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledgements_count_as_success() {
        let check = |line: &str, id: &str, offset| {
            let expected = Ack {
                id: id.as_bytes(),
                offset,
            };
            assert_eq!(parse(line.as_bytes()), Some(expected), "{line}");
        };
        check("OK published n1-a-1 17 99", "n1-a-1", Some(17));
        check("OK published n1-a-1", "n1-a-1", None);
        check("OK REDIRECTED n2-b-2", "n2-b-2", None);
        for failure in [
            "OK duplicate x",
            "ERR timeout_waiting_commit",
            "ERR not_leader",
            "REDIRECT host 1",
            "OK published ",
            "OK REDIRECTED ",
            "PONG",
            "",
        ] {
            assert_eq!(parse(failure.as_bytes()), None, "{failure}");
        }
    }

    #[test]
    fn numbers_are_decimal_and_fit_64_bits() {
        assert_eq!(parse_decimal(b"18446744073709551615"), Some(u64::MAX));
        for wrong in ["", "18446744073709551616", "-1", "1a"] {
            assert_eq!(parse_decimal(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
