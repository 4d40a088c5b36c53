//! The output formats of a record: a template like kcat's `-f`, JSON, CSV, or a human-readable line.

mod csv;

use std::{
    borrow::Cow,
    fmt::Write as _,
    io::{self, IsTerminal as _, Write as _},
};

use chrono::{DateTime, Local};
use clap::Args;
use wiber_client::RecordDetails;
use wiber_protocol::text::controls_terminal;

use crate::{
    exit::{UsageError, usage_error},
    grid::{FAINT_STYLE, Style},
    output,
};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct FormatOptions {
    /// Print each record with this template
    #[arg(
        short,
        long,
        value_name = "TEMPLATE",
        conflicts_with = "json",
        long_help = "Print each record with this template: %t topic, %o offset, %k id, %s message (in a pipe, its exact \
                     bytes), %T time and %C cluster time when it was published (Unix seconds), %B error bound of the cluster \
                     time (seconds), %L Lamport time, %n node that received it, %h headers, %d delivery attempt in its \
                     consumer group, %K key, %E 1 if the record ends its key and else 0, \
                     %% a percent sign; \\n, \\r, \\t, \\\\. Unknown values are printed as `-`. No line end \
                     is added."
    )]
    pub(crate) format: Option<String>,
    /// Print each record as JSON, one object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Print each record as a CSV row for a spreadsheet: topic, offset, time, id, headers, message, and the key if there is one
    #[arg(long, conflicts_with_all = ["format", "json", "headers"])]
    pub(crate) csv: bool,
    /// Print the headers, too
    #[arg(long, conflicts_with_all = ["format", "json"])]
    pub(crate) headers: bool,
}

impl FormatOptions {
    /// Returns the selected format, or `template` if no option selects one.
    pub(crate) fn resolve_or(&self, template: &str) -> Result<Format, UsageError> {
        if self.json || self.csv || self.headers || self.format.is_some() {
            return self.resolve();
        }
        Self {
            format: Some(template.to_owned()),
            ..self.clone()
        }
        .resolve()
    }

    pub(crate) fn resolve(&self) -> Result<Format, UsageError> {
        let form = match &self.format {
            Some(template) => FormatKind::Template(parse(template)?),
            None if self.json => FormatKind::Json,
            None if self.csv => FormatKind::Csv,
            None => FormatKind::Readable(ReadableLineOptions {
                style: output::style(),
                headers: self.headers,
                topics: false,
            }),
        };
        Ok(Format {
            form,
            for_terminal: io::stdout().is_terminal(),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Format {
    form: FormatKind,
    /// Whether stdout is a terminal, whatever `TERM` says.
    for_terminal: bool,
}

#[derive(Clone, Debug)]
enum FormatKind {
    Readable(ReadableLineOptions),
    Template(Vec<Piece>),
    Json,
    Csv,
}

/// Selects the optional parts of a record's human-readable line.
#[derive(Clone, Copy, Debug, Default)]
struct ReadableLineOptions {
    style: Style,
    headers: bool,
    topics: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Literal(String),
    Field(Field),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Topic,
    Offset,
    Id,
    Text,
    /// The time by the clock of the node that received the record.
    Time,
    ClusterTime,
    /// The error bound of the cluster time.
    Bound,
    Lamport,
    Node,
    Headers,
    Delivery,
    Key,
    EndsKey,
}

impl Field {
    fn from_letter(letter: char) -> Option<Self> {
        Some(match letter {
            't' => Self::Topic,
            'o' => Self::Offset,
            'k' => Self::Id,
            's' => Self::Text,
            'T' => Self::Time,
            'C' => Self::ClusterTime,
            'L' => Self::Lamport,
            'n' => Self::Node,
            'B' => Self::Bound,
            'h' => Self::Headers,
            'd' => Self::Delivery,
            'K' => Self::Key,
            'E' => Self::EndsKey,
            _ => return None,
        })
    }
}

/// Parses a template. An unknown placeholder or escape is an error.
fn parse(template: &str) -> Result<Vec<Piece>, UsageError> {
    let mut pieces = Vec::new();
    let mut literal = String::new();
    let mut chars = template.chars();
    while let Some(c) = chars.next() {
        if !matches!(c, '%' | '\\') {
            literal.push(c);
            continue;
        }
        let next = chars
            .next()
            .ok_or_else(|| usage_error(format!("the template ends in a single `{c}`")))?;
        match (c, next) {
            ('%', '%') | ('\\', '\\') => literal.push(c),
            ('\\', 'n') => literal.push('\n'),
            ('\\', 'r') => literal.push('\r'),
            ('\\', 't') => literal.push('\t'),
            ('%', letter) if let Some(field) = Field::from_letter(letter) => {
                if !literal.is_empty() {
                    pieces.push(Piece::Literal(std::mem::take(&mut literal)));
                }
                pieces.push(Piece::Field(field));
            }
            _ => {
                return Err(usage_error(format!(
                    "unknown placeholder or escape `{c}{next}` in the template"
                )));
            }
        }
    }
    if !literal.is_empty() {
        pieces.push(Piece::Literal(literal));
    }
    Ok(pieces)
}

impl Format {
    /// Adds the topic to each record's human-readable line. Use it when the output mixes records of several topics. Has
    /// no effect on a template or on JSON.
    pub(crate) fn with_topics(mut self) -> Self {
        if let FormatKind::Readable(readable) = &mut self.form {
            readable.topics = true;
        }
        self
    }

    /// Appends the formatted record to `out`.
    pub(crate) fn write(&self, record: &RecordDetails, out: &mut Vec<u8>) -> anyhow::Result<()> {
        match &self.form {
            FormatKind::Template(pieces) => {
                for piece in pieces {
                    match piece {
                        Piece::Literal(text) => out.extend_from_slice(text.as_bytes()),
                        Piece::Field(field) => self.write_field(*field, record, out)?,
                    }
                }
            }
            FormatKind::Csv => out.extend_from_slice(csv::row(record).as_bytes()),
            FormatKind::Json => {
                out.extend_from_slice(escape_json_controls(&serde_json::to_string(record)?).as_bytes());
                out.push(b'\n');
            }
            FormatKind::Readable(readable) => self.write_readable(*readable, record, out)?,
        }
        Ok(())
    }

    fn write_readable(
        &self,
        readable: ReadableLineOptions,
        record: &RecordDetails,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let mut head = format!("{:>6}  {}", record.offset, local_time(record.corrected_us));
        if readable.topics {
            head.push_str("  ");
            head.push_str(&self.sanitize_for_terminal(&record.topic));
        }
        if let Some(delivery @ 2..) = record.delivery {
            // Writing into memory cannot fail, so ignore the result.
            let _ = write!(head, "  delivery {delivery}");
        }
        if record.late {
            head.push_str("  late");
        }
        if readable.headers && !record.headers.is_empty() {
            head.push_str("  ");
            head.push_str(&self.sanitize_for_terminal(&headers(record)));
        }
        write!(out, "{}  ", readable.style.paint(&head, FAINT_STYLE))?;
        if let Some(key) = &record.key {
            write!(out, "[{}] ", escape_json_controls(key))?;
        }
        if record.ends_key {
            out.extend_from_slice(if record.text.is_empty() {
                b"(ended)"
            } else {
                b"(ended) "
            });
        }
        if record.data.is_some() {
            // Binary data is not readable, so print only its size.
            write!(out, "({} bytes)", record.body()?.len())?;
        } else {
            self.write_body(record, out)?;
        }
        out.push(b'\n');
        Ok(())
    }

    /// Writes a record's body. A pipe gets the exact bytes. A terminal gets text without control characters.
    fn write_body(&self, record: &RecordDetails, out: &mut Vec<u8>) -> anyhow::Result<()> {
        if record.data.is_some() && !self.for_terminal {
            out.extend_from_slice(&record.body()?);
        } else {
            out.extend_from_slice(self.sanitize_for_terminal(&record.text).as_bytes());
        }
        Ok(())
    }

    fn write_field(&self, field: Field, record: &RecordDetails, out: &mut Vec<u8>) -> anyhow::Result<()> {
        match field {
            Field::Topic => write!(out, "{}", self.sanitize_for_terminal(&record.topic))?,
            Field::Offset => write!(out, "{}", record.offset)?,
            Field::Id => write!(out, "{}", self.sanitize_for_terminal(&record.id))?,
            Field::Key => write!(
                out,
                "{}",
                self.sanitize_for_terminal(record.key.as_deref().unwrap_or("-"))
            )?,
            Field::EndsKey => write!(out, "{}", u8::from(record.ends_key))?,
            Field::Text => self.write_body(record, out)?,
            Field::Time => write!(out, "{:.6}", record.ts_secs())?,
            Field::ClusterTime => write!(out, "{:.6}", record.corrected_secs())?,
            Field::Bound => match record.bound_us {
                Some(us) => write!(out, "{}.{:06}", us / 1_000_000, us % 1_000_000)?,
                None => out.push(b'-'),
            },
            Field::Lamport => write!(out, "{}", record.logical_time)?,
            Field::Node => write!(out, "{}", self.sanitize_for_terminal(&record.node))?,
            Field::Headers if record.headers.is_empty() => out.push(b'-'),
            Field::Headers => write!(out, "{}", self.sanitize_for_terminal(&headers(record)))?,
            Field::Delivery => match record.delivery {
                Some(delivery) => write!(out, "{delivery}")?,
                None => out.push(b'-'),
            },
        }
        Ok(())
    }

    /// If the output is a terminal, removes the control characters from `words`, which come from a message or a node.
    /// Otherwise returns `words` unchanged.
    fn sanitize_for_terminal<'a>(&self, words: &'a str) -> Cow<'a, str> {
        if self.for_terminal {
            without_controls(words, ' ').into()
        } else {
            words.into()
        }
    }
}

/// Removes the control characters that a terminal would interpret. Tabs stay, and line feeds become `line_feed`.
pub(crate) fn without_controls(text: &str, line_feed: char) -> String {
    let shown = |c: char| match c {
        '\n' => Some(line_feed),
        c => (c == '\t' || !controls_terminal(c)).then_some(c),
    };
    text.chars().filter_map(shown).collect()
}

/// Formats a record's headers as `key=value,key=value`, like kcat.
fn headers(record: &RecordDetails) -> String {
    let header = |(key, value): (&String, &String)| format!("{key}={value}");
    record.headers.iter().map(header).collect::<Vec<_>>().join(",")
}

/// Escapes the control characters that JSON allows in strings (such as U+0080 to U+009F), because a terminal would
/// execute them.
pub(crate) fn escape_json_controls(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if controls_terminal(c) {
            // Writing into memory cannot fail, so ignore the result.
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}

/// Prints a document as one line of JSON, which is safe for a terminal.
pub(crate) fn print_json(document: &impl serde::Serialize) -> anyhow::Result<()> {
    crate::output::print(&(escape_json_controls(&serde_json::to_string(document)?) + "\n")).map(drop)
}

/// Formats microseconds since the Unix epoch as local date and time. A number outside the calendar's range is printed
/// unchanged.
fn local_time(us: i64) -> String {
    DateTime::from_timestamp_micros(us).map_or_else(
        || us.to_string(),
        |time| {
            time.with_timezone(&Local)
                .format("%Y-%m-%d %H:%M:%S%.3f")
                .to_string()
        },
    )
}

/// Returns a time in milliseconds since the Unix epoch as local time with its offset.
pub(crate) fn zoned_time(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms).unwrap_or_default();
    time.with_timezone(&Local)
        .format("%Y-%m-%d %H:%M:%S %:z")
        .to_string()
}

#[cfg(test)]
mod tests;
