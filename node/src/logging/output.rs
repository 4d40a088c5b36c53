//! Formats the lines for one output of the log, such as stdout.

use std::{
    io::{self, Write},
    sync::Arc,
};

use tracing::Level;
use wiber_telemetry::log::{
    Line, date,
    queue::{self, LineCount},
    render_date,
};

pub(super) type Output = queue::Output<Arc<Line>>;
pub(super) type Queue = queue::Queue<Arc<Line>>;

/// The line format of an output.
pub(super) enum Style {
    Text {
        coloured: bool,
    },
    /// One JSON object per line. Each includes the node's name.
    Json {
        node: String,
    },
}

/// Starts the thread `name`, which writes the queued lines to `writer`.
pub(super) fn start(name: &str, mut writer: impl Write + Send + 'static, style: Style) -> io::Result<Output> {
    let mut text = String::new();
    let mut day = String::new();
    Output::start(name, move |lines, dropped| {
        text.clear();
        let report = lines
            .last()
            .filter(|_| dropped.lines > 0)
            .map(|last| dropped_line(last.at_us, dropped));
        for line in lines.iter().map(Arc::as_ref).chain(&report) {
            match &style {
                Style::Json { node } => line.render_json(Some(node), &mut text),
                Style::Text { coloured } => {
                    let today = date(line.at_us);
                    if today != day {
                        render_date(&today, *coloured, &mut text);
                        day = today;
                    }
                    line.render(*coloured, &mut text);
                }
            }
        }
        writer.write_all(text.as_bytes())?;
        writer.flush()
    })
}

fn dropped_line(at_us: i64, dropped: LineCount) -> Line {
    let mut fields = vec![("lines".into(), dropped.lines.into())];
    let mut target = "logging";
    if dropped.audit_lines > 0 {
        fields.push(("audit_lines".into(), dropped.audit_lines.into()));
        target = wiber_telemetry::audit::TARGET;
    }
    Line {
        at_us,
        level: Level::WARN,
        target: target.to_owned(),
        message: "log lines were dropped because this output was too slow or failed".to_owned(),
        fields,
        emphasis: false,
        omitted: 0,
    }
}
