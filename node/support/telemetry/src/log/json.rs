//! A log line as one JSON object, for log collectors.

use std::fmt::Write;

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Line, truncate_text};

#[derive(Serialize, Deserialize)]
struct JsonLine {
    timestamp: String,
    level: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    target: String,
    message: String,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    fields: Map<String, Value>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    emphasis: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<u64>,
}

impl Line {
    /// Appends the line as JSON and a line end to `out`. `node` is the name of the node that logs.
    #[expect(clippy::missing_panics_doc, reason = "serialising cannot fail")]
    pub fn render_json(&self, node: Option<&str>, out: &mut String) {
        let fields = self.fields.iter().map(|(name, value)| match value {
            Value::String(text) => (name.to_string(), truncate_text(text).into()),
            other => (name.to_string(), other.clone()),
        });
        let time = DateTime::from_timestamp_micros(self.at_us).unwrap_or_default();
        let line = JsonLine {
            timestamp: time.to_rfc3339_opts(SecondsFormat::Micros, true),
            level: self.level.to_string(),
            node: node.map(str::to_owned),
            target: self.target.clone(),
            message: truncate_text(&self.message),
            fields: fields.collect(),
            emphasis: self.emphasis,
            omitted: (self.omitted > 0).then_some(self.omitted),
        };
        for c in serde_json::to_string(&line)
            .expect("all keys are strings")
            .chars()
        {
            // Also escape the control characters from U+007F on. JSON allows them unescaped, but a terminal that shows
            // the log would interpret them as commands.
            if wiber_protocol::text::controls_terminal(c) {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            } else {
                out.push(c);
            }
        }
        out.push('\n');
    }

    /// Reads a line that [`Self::render_json`] wrote. Returns `None` for any other text.
    pub fn parse_json(text: &str) -> Option<Self> {
        let line: JsonLine = serde_json::from_str(text).ok()?;
        Some(Self {
            at_us: DateTime::parse_from_rfc3339(&line.timestamp)
                .ok()?
                .timestamp_micros(),
            level: line.level.parse().ok()?,
            target: line.target,
            message: line.message,
            fields: line
                .fields
                .into_iter()
                .map(|(name, value)| (name.into(), value))
                .collect(),
            emphasis: line.emphasis,
            omitted: line.omitted.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_no_control_characters_and_can_be_read_back() {
        let line = Line {
            at_us: 1_700_000_000_123_456,
            level: tracing::Level::WARN,
            target: "raft".into(),
            message: "a\n\x1b\u{9b}".into(),
            fields: vec![("term".into(), 7.into())],
            emphasis: true,
            omitted: 2,
        };
        let mut out = String::new();
        line.render_json(Some("n1"), &mut out);
        let expected = concat!(
            r#"{"timestamp":"2023-11-14T22:13:20.123456Z","level":"WARN","node":"n1","target":"raft","#,
            r#""message":"a\n\u001b\u009b","fields":{"term":7},"emphasis":true,"omitted":2}"#,
            "\n"
        );
        assert_eq!(out, expected);
        assert_eq!(Line::parse_json(&out), Some(line));
        assert_eq!(Line::parse_json(r#"{"level":"WARN"}"#), None);
    }
}
