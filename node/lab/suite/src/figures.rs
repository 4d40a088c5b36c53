//! The measured figures, with their targets.

use serde::Serialize;
use serde_json::{Value, json};

use super::{
    floor::HardwareFloor,
    machine,
    plan::{Row, Scale},
    readback::ReadBack,
};
use crate::numbers::group_digits;

/// The highest or lowest acceptable value of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    AtMost(f64),
    AtLeast(f64),
}

/// A measured value, with its unit and its target.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Figure {
    row: &'static str,
    pub(super) name: String,
    pub(super) value: f64,
    pub(super) unit: &'static str,
    pub(super) target: Option<Target>,
    /// The measured value divided by the best possible value on this machine (see [`HardwareFloor`]).
    pub(super) floor_ratio: Option<f64>,
    pub(super) note: String,
}

impl Figure {
    pub(super) fn new(row: Row, name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self {
            row: row.name(),
            name: name.into(),
            value,
            unit,
            target: None,
            floor_ratio: None,
            note: String::new(),
        }
    }

    pub(super) fn at_most(mut self, target: f64) -> Self {
        self.target = Some(Target::AtMost(target));
        self
    }

    pub(super) fn at_least(mut self, target: f64) -> Self {
        self.target = Some(Target::AtLeast(target));
        self
    }

    /// Sets `floor_ratio` to the value divided by `floor`, the hardware's limit. Both must have the same unit.
    pub(super) fn with_floor(self, floor: f64) -> Self {
        let ratio = self.value / floor;
        self.with_floor_ratio(ratio)
    }

    /// Sets the ratio of the measured value to the hardware's limit directly. Use it if the two have different units.
    pub(super) fn with_floor_ratio(mut self, ratio: f64) -> Self {
        self.floor_ratio = Some(ratio);
        self
    }

    pub(super) fn with_note(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }

    pub(super) fn row(&self) -> &'static str {
        self.row
    }

    /// Whether the target is met; `None` without a target.
    pub(super) fn is_met(&self) -> Option<bool> {
        self.target.map(|target| match target {
            Target::AtMost(bound) => self.value <= bound,
            Target::AtLeast(bound) => self.value >= bound,
        })
    }

    pub(super) fn value_text(&self) -> String {
        format!("{} {}", format_number(self.value), self.unit)
    }

    pub(super) fn target_text(&self) -> String {
        match self.target {
            None => String::new(),
            Some(Target::AtMost(bound)) => format!("≤ {}", format_number(bound)),
            Some(Target::AtLeast(bound)) => format!("≥ {}", format_number(bound)),
        }
    }

    pub(super) fn line(&self) -> String {
        let verdict = match self.is_met() {
            None => String::new(),
            Some(met) => format!(
                " ({}, {})",
                self.target_text(),
                if met { "met" } else { "NOT met" }
            ),
        };
        let note = if self.note.is_empty() {
            String::new()
        } else {
            format!("; {}", self.note)
        };
        format!("{}: {}{verdict}{note}", self.name, self.value_text())
    }
}

pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Formats a number with thousands separators, and with decimals only for small values.
pub(super) fn format_number(value: f64) -> String {
    let decimals = match value.abs() {
        small if small < 10.0 => 2,
        medium if medium < 1000.0 => 1,
        _ => 0,
    };
    let text = format!("{value:.decimals$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    group_digits(whole) + rest
}

/// The results of one run of the suite.
pub(super) struct Results {
    pub(super) floor: HardwareFloor,
    pub(super) scale: Scale,
    pub(super) figures: Vec<Figure>,
    /// The guarantees of the cluster that were violated.
    pub(super) broken: Vec<String>,
    /// The rows that could not be measured, each with the reason.
    pub(super) failed: Vec<(&'static str, String)>,
    pub(super) readbacks: Vec<ReadBack>,
    pub(super) load_before: Option<f64>,
    pub(super) load_after: Option<f64>,
}

impl Results {
    pub(super) fn new(floor: HardwareFloor, scale: Scale) -> Self {
        Self {
            floor,
            scale,
            figures: Vec::new(),
            broken: Vec::new(),
            failed: Vec::new(),
            readbacks: Vec::new(),
            load_before: machine::load_average(),
            load_after: None,
        }
    }

    /// Prints and records a figure.
    pub(super) fn record_figure(&mut self, figure: Figure) {
        super::print_line(format_args!("  {}", figure.line()));
        self.figures.push(figure);
    }

    pub(super) fn record_load_after(&mut self) {
        self.load_after = machine::load_average();
    }

    pub(super) fn record_readback(&mut self, read: ReadBack) {
        self.broken.extend(read.broken.iter().cloned());
        self.readbacks.push(read);
    }

    /// Records that a row could not be measured, and why.
    pub(super) fn record_failure(&mut self, row: Row, reason: String) {
        self.failed.push((row.name(), reason));
    }

    pub(super) fn json(&self) -> Value {
        let figure = |figure: &Figure| {
            let mut value = json!(figure);
            value["met"] = json!(figure.is_met());
            value
        };
        json!({
            "scale": self.scale.name(),
            "processors": machine::processors(),
            "load_average": {"before": self.load_before, "after": self.load_after},
            "floor": self.floor,
            "figures": self.figures.iter().map(figure).collect::<Vec<_>>(),
            "readback": self.readbacks,
            "broken": self.broken,
            "failed": self.failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::numbers::format_count;

    #[test]
    fn a_target_is_met_at_its_bound() {
        let figure = |value| Figure::new(Row::Latency, "x", value, "µs");
        assert_eq!(figure(5.0).is_met(), None);
        assert_eq!(figure(5.0).at_most(5.0).is_met(), Some(true));
        assert_eq!(figure(5.1).at_most(5.0).is_met(), Some(false));
        assert_eq!(figure(5.0).at_least(5.0).is_met(), Some(true));
        assert_eq!(figure(4.9).at_least(5.0).is_met(), Some(false));
    }

    #[test]
    fn numbers_are_readable() {
        for (value, text) in [
            (0.5, "0.50"),
            (12.34, "12.3"),
            (999.94, "999.9"),
            (1234.5, "1,234"),
            (1_234_567.0, "1,234,567"),
            (-1234.0, "-1,234"),
        ] {
            assert_eq!(format_number(value), text);
        }
        assert_eq!(
            [0, 13, 1_000, 10_000_000].map(format_count),
            ["0", "13", "1,000", "10,000,000"]
        );
    }

    #[test]
    fn a_line_has_value_and_target_and_whether_it_is_met() {
        let figure = Figure::new(Row::Parallel, "throughput", 61_000.0, "msg/s").at_least(300_000.0);
        assert_eq!(figure.line(), "throughput: 61,000 msg/s (≥ 300,000, NOT met)");
    }
}
