//! The gateway's own log, on standard error.

mod output;

use std::{
    fmt,
    io::{self, stderr},
    time::UNIX_EPOCH,
};

use tracing::{Event, Subscriber};
use tracing_subscriber::{
    EnvFilter,
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};
use wiber_telemetry::{
    audit,
    log::{Line, LogFormat, queue::Output, shows_colours},
};

pub(crate) use self::output::print;

/// Starts the log of this process. `RUST_LOG` says what is logged.
pub(crate) fn install(format: LogFormat) -> io::Result<Output<Vec<u8>>> {
    let (writer, output) = output::start()?;
    let with_audit = |filter: &str| EnvFilter::try_new(format!("{},{filter}", audit::AUDIT_FILTER));
    let named = std::env::var("RUST_LOG")
        .ok()
        .filter(|filter| !filter.trim().is_empty());
    let filter = named.and_then(|filter| with_audit(&filter).ok());
    let filter = filter.unwrap_or_else(|| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer);
    match format {
        LogFormat::Text => builder.with_ansi(shows_colours(&stderr())).init(),
        LogFormat::Json => builder.event_format(JsonLines).init(),
    }
    Ok(output)
}

/// Formats events as the same JSON objects that nodes write.
struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let line = Line::from_event(event, i64::try_from(now.as_micros()).unwrap_or(i64::MAX));
        let mut text = String::new();
        line.render_json(None, &mut text);
        writer.write_str(&text)
    }
}
