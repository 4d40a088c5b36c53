//! Converts a `tracing` event to a log line.

use std::fmt::Debug;

use serde_json::Value;
use tracing::{
    Event,
    field::{Field, Visit},
};

use super::Line;

impl Line {
    /// Builds the log line for a `tracing` event. If the event's target is a module path, only the crate name is kept.
    /// An event with the field `emphasis = true` is highlighted.
    pub fn from_event(event: &Event<'_>, at_us: i64) -> Self {
        let target = event.metadata().target();
        let mut line = Self {
            at_us,
            level: *event.metadata().level(),
            target: target.split("::").next().unwrap_or(target).to_owned(),
            message: String::new(),
            fields: Vec::new(),
            emphasis: false,
            omitted: 0,
        };
        event.record(&mut FieldVisitor(&mut line));
        line
    }
}

struct FieldVisitor<'a>(&'a mut Line);

impl FieldVisitor<'_> {
    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        match (field.name(), value.into()) {
            ("message", Value::String(text)) => self.0.message = text,
            ("emphasis", Value::Bool(emphasis)) => self.0.emphasis = emphasis,
            (name, value) => self.0.fields.push((name.into(), value)),
        }
    }
}

impl Visit for FieldVisitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(field, format!("{value:?}"));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.put(field, value.to_string());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }
}
