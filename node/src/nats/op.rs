//! Parses and writes the operations of the NATS client protocol. Does no I/O.

pub(super) use wiber_broker::streams::Message;

/// Maximum length of a client's control line without its line end, in bytes.
pub(super) const MAX_LINE_BYTES: usize = 4_096;

/// Maximum size of a message between nodes. It exceeds the clients' limit, because a stored message can gain headers.
pub(super) const MAX_NODE_BODY_BYTES: usize = 2 * wiber_protocol::record::LARGEST_BODY_BYTES;

/// An operation that a client or another node has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op<'a> {
    /// The client's options as JSON.
    Connect(&'a str),
    Ping,
    Pong,
    Sub {
        subject: &'a str,
        /// The name of the queue group. Empty if the subscription is not in a queue group.
        queue: &'a str,
        sid: &'a str,
    },
    Unsub {
        sid: &'a str,
        /// The subscription ends when it has received this many messages since its start.
        max: u64,
    },
    Pub(Message<'a>),
    /// Between nodes only: the receiver delivers the next message to one member of this queue group.
    Queue(&'a str),
    /// Between nodes only: the receiver delivers the next message to the subscribers of this subject, and ignores the
    /// message's own subject for routing.
    To(&'a str),
    /// Between nodes only: how many of the sending node's clients are in the queue group of the subscription `sid`.
    Weight {
        sid: &'a str,
        members: usize,
    },
    /// Between nodes only: the sender's [`super::directory::Presence`] as JSON.
    Node(&'a str),
}

/// A protocol error that ends the connection. The texts must match those of `nats-server`, because clients compare
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("Unknown Protocol Operation")]
    Unknown,
    #[error("maximum control line exceeded")]
    LongLine,
    #[error("Maximum Payload Violation")]
    LargeBody,
    #[error("Authorization Violation")]
    Unauthorized,
    #[error("Stale Connection")]
    Stale,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    line_bytes: usize,
    body_bytes: usize,
}

impl Limits {
    /// The limits for operations from other nodes. They are higher, because a forwarded control line can be longer than
    /// the line that the client sent.
    pub(super) const FOR_NODES: Self = Self {
        line_bytes: 8 * MAX_LINE_BYTES,
        body_bytes: MAX_NODE_BODY_BYTES,
    };

    pub(super) fn for_clients(body_bytes: usize) -> Self {
        Self {
            line_bytes: MAX_LINE_BYTES,
            body_bytes,
        }
    }
}

/// Parses the operation at the start of `input`. Returns it with its length, or `None` if it is not complete yet.
pub(super) fn parse(input: &[u8], limits: Limits) -> Result<Option<(Op<'_>, usize)>, Violation> {
    let searched = &input[..input.len().min(limits.line_bytes + 2)];
    let line = &searched[..memchr::memchr(b'\n', searched).unwrap_or(searched.len())];
    let (is_complete, after_line) = (line.len() < searched.len(), line.len() + 1);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.len() > limits.line_bytes {
        return Err(Violation::LongLine);
    }
    if !is_complete {
        return Ok(None);
    }
    let line = std::str::from_utf8(line).map_err(|_| Violation::Unknown)?;
    let (verb, rest) = line.split_at(line.bytes().take_while(u8::is_ascii_alphabetic).count());
    if !(rest.is_empty() || rest.starts_with([' ', '\t']) || verb.eq_ignore_ascii_case("CONNECT")) {
        return Err(Violation::Unknown);
    }
    let is = |name: &str| verb.eq_ignore_ascii_case(name);
    let mut fields = rest.split_ascii_whitespace();
    let fields: [&str; 5] = std::array::from_fn(|_| fields.next().unwrap_or_default());
    let fields = &fields[..fields.partition_point(|field| !field.is_empty())];
    let (subject, reply, header_bytes, bytes) = match *fields {
        [subject, bytes] if is("PUB") => (subject, "", "0", bytes),
        [subject, reply, bytes] if is("PUB") => (subject, reply, "0", bytes),
        [subject, header_bytes, bytes] if is("HPUB") => (subject, "", header_bytes, bytes),
        [subject, reply, header_bytes, bytes] if is("HPUB") => (subject, reply, header_bytes, bytes),
        _ if is("CONNECT") => return Ok(Some((Op::Connect(rest.trim_start()), after_line))),
        _ if is("NODE") => return Ok(Some((Op::Node(rest), after_line))),
        _ => return Ok(Some((parse_bodyless_op(is, fields)?, after_line))),
    };
    let (header_bytes, bytes): (usize, usize) = (number(header_bytes)?, number(bytes)?);
    if bytes > limits.body_bytes {
        return Err(Violation::LargeBody);
    }
    let Some((body, after_body)) = input[after_line..].split_at_checked(bytes) else {
        return Ok(None);
    };
    let line_end = match after_body {
        _ if header_bytes > bytes => return Err(Violation::Unknown),
        [] | [b'\r'] => return Ok(None),
        [b'\n', ..] => 1,
        [b'\r', b'\n', ..] => 2,
        _ => return Err(Violation::Unknown),
    };
    let message = Message {
        subject,
        reply,
        header_bytes,
        body,
    };
    Ok(Some((Op::Pub(message), after_line + bytes + line_end)))
}

fn parse_bodyless_op<'a>(is: impl Fn(&str) -> bool, fields: &[&'a str]) -> Result<Op<'a>, Violation> {
    Ok(match *fields {
        _ if is("PING") => Op::Ping,
        _ if is("PONG") => Op::Pong,
        [subject, sid] if is("SUB") => Op::Sub {
            subject,
            queue: "",
            sid,
        },
        [subject, queue, sid] if is("SUB") => Op::Sub { subject, queue, sid },
        [sid] if is("UNSUB") => Op::Unsub { sid, max: 0 },
        [sid, max] if is("UNSUB") => Op::Unsub {
            sid,
            max: number(max)?,
        },
        [queue] if is("QUEUE") => Op::Queue(queue),
        [subject] if is("TO") => Op::To(subject),
        [sid, members] if is("WEIGHT") => Op::Weight {
            sid,
            members: number(members)?,
        },
        _ => return Err(Violation::Unknown),
    })
}

fn number<T: std::str::FromStr>(field: &str) -> Result<T, Violation> {
    field.parse().map_err(|_| Violation::Unknown)
}

/// Writes the control line. With a `sid`, the line is for a client. Without one, it is for another node.
pub(super) fn write_line(message: &Message<'_>, sid: Option<&str>, out: &mut Vec<u8>) {
    if message.header_bytes > 0 {
        out.push(b'H');
    }
    let verb = if sid.is_some() { "MSG" } else { "PUB" };
    for field in [verb, message.subject, sid.unwrap_or_default(), message.reply] {
        if !field.is_empty() {
            out.extend_from_slice(field.as_bytes());
            out.push(b' ');
        }
    }
    let mut digits = itoa::Buffer::new();
    if message.header_bytes > 0 {
        out.extend_from_slice(digits.format(message.header_bytes).as_bytes());
        out.push(b' ');
    }
    out.extend_from_slice(digits.format(message.body.len()).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse_complete_op(input: &str) -> Result<Op<'_>, Violation> {
        let (op, len) = parse(input.as_bytes(), Limits::for_clients(20))?.expect("a whole operation");
        assert_eq!(len, input.len(), "{input:?}");
        Ok(op)
    }

    #[test]
    fn verbs_have_any_case_and_fields_any_distance() {
        let sub = |queue| Op::Sub {
            subject: "a.*",
            queue,
            sid: "7",
        };
        assert_eq!(parse_complete_op("sub\ta.*  \t7\n"), Ok(sub("")));
        assert_eq!(parse_complete_op("SUB a.* q 7\r\n"), Ok(sub("q")));
        assert_eq!(
            parse_complete_op("UNSUB 7 3\r\n"),
            Ok(Op::Unsub { sid: "7", max: 3 })
        );
        assert_eq!(
            parse_complete_op("connect {\"a\": 1}\r\n"),
            Ok(Op::Connect("{\"a\": 1}"))
        );
        assert_eq!(parse_complete_op("CONNECT{}\r\n"), Ok(Op::Connect("{}")));
        // An `HPUB` with no headers must be accepted, because nats.js sends it.
        assert_eq!(
            parse_complete_op("HPUB a r 0 1\r\nx\r\n"),
            parse_complete_op("PUB a r 1\nx\n")
        );
    }

    #[test]
    fn invalid_operations_end_the_connection() {
        for input in [
            "GET / HTTP/1.1\r\n",
            "\r\n",
            "SUB a b c d\r\n",
            "PUB a -1\r\n",
            "PUB a 1\r\nxy\r\n",
            "HPUB a 2 1\r\nx\r\n",
        ] {
            assert_eq!(parse_complete_op(input), Err(Violation::Unknown), "{input:?}");
        }
        assert_eq!(parse_complete_op("PUB a 21\r\n"), Err(Violation::LargeBody));
        let line = |bytes: usize| format!("SUB {} 1\r\n", "a".repeat(bytes - 6));
        assert!(parse_complete_op(&line(MAX_LINE_BYTES)).is_ok());
        assert_eq!(
            parse_complete_op(&line(MAX_LINE_BYTES + 1)),
            Err(Violation::LongLine)
        );
        assert_eq!(
            parse_complete_op(&"a".repeat(MAX_LINE_BYTES + 1)),
            Err(Violation::LongLine)
        );
    }

    proptest! {
        #[test]
        fn a_written_message_is_parsed_once_its_last_byte_is_there(
            subject in "[a-zä.*]{1,9}",
            reply in "[a-z.]{0,9}",
            headers in prop::collection::vec(any::<u8>(), 0..9),
            payload in "[\r\nP ]{0,9}",
        ) {
            let body = [&headers, payload.as_bytes()].concat();
            let message = Message { subject: &subject, reply: &reply, header_bytes: headers.len(), body: &body };
            let mut bytes = Vec::new();
            write_line(&message, None, &mut bytes);
            bytes.extend([&body[..], b"\r\n"].concat());
            for len in 0..bytes.len() {
                prop_assert_eq!(parse(&bytes[..len], Limits::FOR_NODES), Ok(None));
            }
            prop_assert_eq!(parse(&bytes, Limits::FOR_NODES), Ok(Some((Op::Pub(message), bytes.len()))));
        }

        #[test]
        fn a_parsed_operation_lies_within_the_input(input in "((H?PUB|SUB|UNSUB|[a-c0-3]{1,2})[ \r\n]{1,2}){0,9}") {
            if let Ok(Some((_, len))) = parse(input.as_bytes(), Limits::FOR_NODES) {
                prop_assert!((1..=input.len()).contains(&len));
            }
        }
    }
}
