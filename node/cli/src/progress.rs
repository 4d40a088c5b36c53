//! The progress bar of `wiber pub`, `export` and `import` on a terminal.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

/// Minimum time between two updates of the progress line. Nobody can read a line that changes more often.
const REDRAW_EVERY: Duration = Duration::from_millis(200);
const CLEAR_LINE: &str = "\r\x1b[K";

/// Turns off line wrapping, because a wrapped line in a narrow terminal could not be redrawn.
const NO_WRAP: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";

pub(crate) struct Progress {
    /// The size of the input in bytes, if known.
    total_bytes: Option<u64>,
    began: Instant,
    drawn: ProgressLine,
    verb: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProgressLine {
    /// The progress line is disabled, for example because stderr is not a terminal.
    Never,
    NotYet,
    At(Instant),
}

impl Progress {
    pub(crate) fn disabled() -> Self {
        Self {
            total_bytes: None,
            began: Instant::now(),
            drawn: ProgressLine::Never,
            verb: "published",
        }
    }

    /// Creates a progress line. The line is never drawn if stderr is not a terminal, or if a user types the messages.
    pub(crate) fn new(total_bytes: Option<u64>) -> Self {
        let is_typed = total_bytes.is_none() && io::stdin().is_terminal();
        let drawn = if io::stderr().is_terminal() && !is_typed {
            ProgressLine::NotYet
        } else {
            ProgressLine::Never
        };
        Self {
            total_bytes: total_bytes.filter(|total| *total > 0),
            drawn,
            ..Self::disabled()
        }
    }

    pub(crate) fn with_verb(self, verb: &'static str) -> Self {
        Self { verb, ..self }
    }

    pub(crate) fn show(&mut self, stored: u64, read_bytes: u64) {
        let now = Instant::now();
        let last = match self.drawn {
            ProgressLine::Never => return,
            ProgressLine::NotYet => self.began,
            ProgressLine::At(at) => at,
        };
        if now - last >= REDRAW_EVERY {
            self.drawn = ProgressLine::At(now);
            let text = text(self.verb, stored, now - self.began, read_bytes, self.total_bytes);
            draw(&format!("{NO_WRAP}{text}{WRAP}"));
        }
    }

    pub(crate) fn clear(&self) {
        if matches!(self.drawn, ProgressLine::At(_)) {
            draw("");
        }
    }
}

fn draw(text: &str) {
    // Ignore an error: publishing goes on if the progress line cannot be written.
    let _ = io::stderr().write_all(format!("{CLEAR_LINE}{text}").as_bytes());
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an approximate rate"
)]
fn text(verb: &str, stored: u64, elapsed: Duration, read_bytes: u64, total_bytes: Option<u64>) -> String {
    let per_second = (stored as f64 / elapsed.as_secs_f64().max(1e-3)) as u64;
    let percent = total_bytes.map_or_else(String::new, |total| {
        let percent = (read_bytes.min(total) * 100 / total) as usize;
        format!("[{:-<20}] {percent:>3} %  ", "#".repeat(percent / 5))
    });
    format!("{percent}{stored} {verb}, {per_second} a second")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_has_count_and_rate_and_percent_if_the_size_is_known() {
        let two_s = Duration::from_secs(2);
        assert_eq!(
            text("published", 1000, two_s, 0, None),
            "1000 published, 500 a second"
        );
        assert_eq!(
            text("published", 1000, two_s, 250, Some(1000)),
            "[#####---------------]  25 %  1000 published, 500 a second"
        );
        assert_eq!(
            text("published", 0, Duration::ZERO, 0, Some(1)),
            "[--------------------]   0 %  0 published, 0 a second"
        );
    }
}
