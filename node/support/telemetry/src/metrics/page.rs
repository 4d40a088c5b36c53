//! Writes metrics in the Prometheus text exposition format, version 0.0.4. The output is a `String`, so writing cannot
//! fail.

use std::fmt::{Display, Write};

use wiber_protocol::text::controls_terminal;

#[derive(Clone, Copy)]
pub enum Kind {
    Gauge,
    Counter,
    Histogram,
}

/// The text of `/metrics` so far.
#[derive(Default)]
pub struct Page {
    pub text: String,
}

impl Page {
    pub fn gauge(&mut self, name: &str, help: &str) {
        self.write_metric_header(Kind::Gauge, name, help);
    }

    pub fn counter(&mut self, name: &str, help: &str) {
        self.write_metric_header(Kind::Counter, name, help);
    }

    pub fn write_single_metric(&mut self, kind: Kind, name: &str, help: &str, value: impl Display) {
        self.write_metric_header(kind, name, help);
        self.sample(name, &[], value);
    }

    pub fn write_metric_header(&mut self, kind: Kind, name: &str, help: &str) {
        let kind = match kind {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
            Kind::Histogram => "histogram",
        };
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(name);
        for (i, (label, text)) in labels.iter().enumerate() {
            let text = label_value(text);
            let open = if i == 0 { '{' } else { ',' };
            let _ = write!(self.text, "{open}{label}=\"{text}\"");
        }
        let close = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{close} {value}");
    }
}

/// Escapes a label's value. The Prometheus format has no escape for most control characters, so they are written as
/// text such as `\u{1b}`.
///
/// A value could also contain the literal text `\u{1b}`. To keep it distinct from the escaped character, a backslash
/// before `u{` is written as `\u{5c}`. So two different values never end up in the same series.
fn label_value(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if (controls_terminal(c) && c != '\n') || text[at..].starts_with("\\u{") {
            out.push('\\');
            out.extend(c.escape_unicode());
        } else if matches!(c, '\\' | '"' | '\n') {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::label_value;

    #[test]
    fn a_label_has_no_control_character_and_stays_distinct() {
        assert_eq!(label_value("ü\"\\\n"), r#"ü\"\\\n"#);
        assert_eq!(label_value("\x1b\r\0\u{202e}"), r"\\u{1b}\\u{d}\\u{0}\\u{202e}");
        assert_eq!(label_value(r"\u{1b}"), r"\\u{5c}u{1b}");
    }
}
