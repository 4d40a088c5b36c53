//! Implements the subject transforms of NATS, which rewrite a subject by a template. For example, a transform maps
//! `orders.*.>` to `shard.{{partition(4,1)}}.{{wildcard(1)}}.>`. This module does no I/O.

use rand::RngExt as _;
use wiber_protocol::pattern::Pattern;

use super::parse_pattern;
use crate::platform::runtime;

/// Maximum number of dot-separated parts in a destination. This bounds the length of the transformed subject, because
/// each part can copy a part of the incoming subject.
const MAX_PARTS: usize = 32;

pub(crate) struct Transform {
    source: Pattern,
    parts: Vec<Part>,
}

/// One dot-separated part of the destination. A *position* is an index into the dot-separated parts of the incoming
/// subject.
enum Part {
    Text(String),
    /// The subject from this position on.
    Rest(usize),
    Wildcard(usize),
    /// `(partition count, positions)`: hashes the subject's parts at those positions, and outputs the hash modulo the
    /// count. With no positions, the whole subject is hashed.
    Partition(u32, Vec<usize>),
    Random(u32),
    /// `(position, separator)`: the part at that position, with each separator replaced by a dot.
    Split(usize, String),
    /// Splits or shortens one part of the subject: `(position of the part, how to cut it, length in bytes)`.
    Cut(usize, SplitFunction, usize),
}

#[derive(Clone, Copy)]
enum SplitFunction {
    SplitFromLeft,
    SplitFromRight,
    SliceFromLeft,
    SliceFromRight,
    Left,
    Right,
}

impl Transform {
    /// Parses a transform. An empty `source` means all subjects. The error says what is invalid.
    pub(crate) fn new(source: &str, destination: &str) -> Result<Self, String> {
        let source = parse_pattern(if source.is_empty() { ">" } else { source }).ok_or("invalid subject")?;
        let positions = |wanted| {
            source
                .as_str()
                .split('.')
                .enumerate()
                .filter(move |(_, part)| *part == wanted)
                .map(|(at, _)| at)
        };
        let (stars, mut rest): (Vec<_>, _) = (positions("*").collect(), positions(">").next());
        let mut parts = Vec::new();
        for text in destination.split('.') {
            parts.push(match text {
                _ if text.is_empty() || matches!(parts.last(), Some(Part::Rest(_))) => {
                    return Err(format!(
                        "invalid mapping destination: invalid transform in {text}"
                    ));
                }
                _ if parts.len() == MAX_PARTS => {
                    return Err(format!("a destination has at most {MAX_PARTS} parts"));
                }
                "*" => return Err("invalid subject".to_owned()),
                ">" => Part::Rest(rest.take().ok_or("invalid subject")?),
                _ => Part::parse(text, &stars)
                    .map_err(|reason| format!("invalid mapping destination: {reason}"))?,
            });
        }
        if rest.is_some() {
            Err("invalid subject".to_owned())
        } else {
            Ok(Self { source, parts })
        }
    }

    /// Returns a pattern that matches every subject that this transform can produce.
    pub(crate) fn output_pattern(&self) -> Pattern {
        let mut parts = Vec::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => parts.push(text.as_str()),
                Part::Wildcard(_) | Part::Partition(..) | Part::Random(_) => parts.push("*"),
                Part::Rest(_) | Part::Split(..) | Part::Cut(..) => {
                    parts.push(">");
                    break;
                }
            }
        }
        Pattern::new(&parts.join(".")).expect("only the last part can be >")
    }

    /// Returns the transformed subject, or `None` if `subject` does not match the source pattern.
    pub(crate) fn apply(&self, subject: &str) -> Option<String> {
        let words: Vec<_> = self
            .source
            .matches(subject)
            .then(|| subject.split('.').collect())?;
        let parts = self.parts.iter().map(|part| match part {
            Part::Text(text) => text.clone(),
            Part::Rest(at) => words[*at..].join("."),
            Part::Wildcard(at) => words[*at].to_owned(),
            Part::Partition(count, positions) => {
                let hashed = positions
                    .iter()
                    .map(|at| words[*at])
                    .chain(positions.is_empty().then_some(subject));
                // Hash with FNV-1a, so that each subject maps to the same partition as in `nats-server`.
                let hash = hashed.flat_map(str::bytes).fold(0x811c_9dc5_u32, |hash, byte| {
                    (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
                });
                (hash % count).to_string()
            }
            Part::Random(count) => runtime::rng().random_range(0..*count).to_string(),
            Part::Split(at, by) => words[*at]
                .split(by)
                .filter(|piece| !piece.is_empty())
                .collect::<Vec<_>>()
                .join("."),
            Part::Cut(at, cut, bytes) => {
                String::from_utf8_lossy(&cut.split_word(words[*at].as_bytes(), *bytes).join(&b'.'))
                    .into_owned()
            }
        });
        Some(parts.collect::<Vec<_>>().join("."))
    }
}

impl Part {
    /// Parses one part of a destination. `stars` are the positions of the `*` wildcards in the source pattern.
    fn parse(text: &str, stars: &[usize]) -> Result<Self, String> {
        let number = |word: &str| {
            word.parse::<u32>()
                .map_err(|_| format!("function argument is invalid or in the wrong format in {text}"))
        };
        let position = |word: &str| {
            let found = (number(word)? as usize)
                .checked_sub(1)
                .and_then(|at| stars.get(at));
            found
                .copied()
                .ok_or_else(|| format!("wildcard index out of range in {text}: [{word}]"))
        };
        if let Some(word) = text.strip_prefix('$').filter(|word| number(word).is_ok()) {
            return position(word).map(Self::Wildcard);
        }
        let Some(call) = text.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}")) else {
            return parse_pattern(text)
                .map(|_| Self::Text(text.to_owned()))
                .ok_or_else(|| "invalid transform".to_owned());
        };
        let (name, arguments) = call
            .trim()
            .strip_suffix(')')
            .and_then(|call| call.split_once('('))
            .unwrap_or_default();
        let cut = |cut, at, bytes| Ok(Self::Cut(position(at)?, cut, number(bytes)? as usize));
        match (
            &*name.trim().to_lowercase(),
            &*arguments.split(',').map(str::trim).collect::<Vec<_>>(),
        ) {
            ("wildcard", [at]) => position(at).map(Self::Wildcard),
            ("partition", [count, rest @ ..]) => Ok(Self::Partition(
                number(count)?.max(1),
                rest.iter().copied().map(position).collect::<Result<_, _>>()?,
            )),
            ("random", [count]) => Ok(Self::Random(number(count)?.max(1))),
            ("split", [at, by]) => Ok(Self::Split(position(at)?, (*by).to_owned())),
            ("splitfromleft", [at, bytes]) => cut(SplitFunction::SplitFromLeft, at, bytes),
            ("splitfromright", [at, bytes]) => cut(SplitFunction::SplitFromRight, at, bytes),
            ("slicefromleft", [at, bytes]) => cut(SplitFunction::SliceFromLeft, at, bytes),
            ("slicefromright", [at, bytes]) => cut(SplitFunction::SliceFromRight, at, bytes),
            ("left", [at, bytes]) => cut(SplitFunction::Left, at, bytes),
            ("right", [at, bytes]) => cut(SplitFunction::Right, at, bytes),
            _ => Err(format!("unknown function in {text}")),
        }
    }
}

impl SplitFunction {
    fn split_word(self, word: &[u8], bytes: usize) -> Vec<&[u8]> {
        let rest = word.len().saturating_sub(bytes);
        match self {
            _ if bytes == 0 || rest == 0 => vec![word],
            Self::SplitFromLeft => vec![&word[..bytes], &word[bytes..]],
            Self::SplitFromRight => vec![&word[..rest], &word[rest..]],
            Self::SliceFromLeft => word.chunks(bytes).collect(),
            Self::SliceFromRight => word.rchunks(bytes).rev().collect(),
            Self::Left => vec![&word[..bytes]],
            Self::Right => vec![&word[rest..]],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_function_gives_a_subject_among_the_results() {
        for (function, expected) in [
            ("$2.{{ Wildcard(1) }}", "a.12-45"),
            ("{{partition(1000, 2)}}", "220"),
            ("{{random(0)}}", "0"),
            ("{{split(1,-)}}", "12.45"),
            ("{{SplitFromLeft(1,1)}}.{{splitfromright(1,1)}}", "1.2-45.12-4.5"),
            (
                "{{slicefromleft(1,2)}}.{{slicefromright(1,2)}}",
                "12.-4.5.1.2-.45",
            ),
            ("{{left(1,2)}}.{{right(1,2)}}.{{left(2,9)}}", "12.45.a"),
        ] {
            let transform = Transform::new("in.*.*.>", &format!("$KV.{function}.>")).unwrap();
            let result = transform.apply("in.12-45.a.x.y").unwrap();
            assert_eq!(result, format!("$KV.{expected}.x.y"));
            assert!(transform.output_pattern().matches(&result) && transform.apply("in.x").is_none());
        }
        for destination in [
            "a",
            "*.>",
            ">.a",
            "a..>",
            "$2.>",
            "$0.>",
            "a b.>",
            "{{upper(1)}}.>",
        ] {
            assert!(Transform::new("*.>", destination).is_err(), "{destination}");
        }
    }
}
