//! A writer of the Prometheus text exposition format, version 0.0.4. It writes into a `String`, which cannot fail.

use std::fmt::{Display, Write};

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
        self.head(Kind::Gauge, name, help);
    }

    pub fn counter(&mut self, name: &str, help: &str) {
        self.head(Kind::Counter, name, help);
    }

    pub fn single(&mut self, kind: Kind, name: &str, help: &str, value: impl Display) {
        self.head(kind, name, help);
        self.sample(name, &[], value);
    }

    pub fn head(&mut self, kind: Kind, name: &str, help: &str) {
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
            let text = text
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            let open = if i == 0 { '{' } else { ',' };
            let _ = write!(self.text, "{open}{label}=\"{text}\"");
        }
        let close = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{close} {value}");
    }
}
