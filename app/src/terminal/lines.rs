//! The line buffer of one terminal. It applies the search and computes the changes that the page has to draw.

use std::collections::VecDeque;

use super::sgr::{case_folded, html, plain};
use crate::markup::Markup;

/// Maximum number of lines that are drawn in one animation frame. The remaining lines wait for the next frame.
const FRAME_LINES: usize = 600;
/// The number of last lines that the terminal remembers to avoid duplicates. After a reconnect, the log is sent again.
/// The terminal finds these lines in it, and continues after them.
const ANCHOR_LINES: usize = 3;

/// The newest lines of a log, oldest first.
#[derive(Debug, Default)]
pub struct Lines {
    /// Maximum number of lines to keep. Beyond that, the oldest line is dropped.
    length: usize,
    search: String,
    /// Each line, and whether it matches the search.
    kept: VecDeque<(String, bool)>,
    /// The number of lines at the start of `kept` that earlier animation frames have already processed.
    drawn: usize,
    /// The number of drawn lines that the next animation frame must remove from the page.
    outdated: usize,
    /// The last `ANCHOR_LINES` lines, used to find where to resume after a reconnect. Clearing the terminal does not
    /// clear them.
    anchor: Vec<String>,
    /// The time zone of the stored log lines, in minutes ahead of UTC. `page_zone` has the same unit.
    pub log_zone: i32,
    pub page_zone: i32,
}

/// The changes that the page draws in one animation frame.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// The number of lines to remove, starting with the oldest.
    pub remove: usize,
    /// The HTML of each line to append.
    pub append: Vec<Markup>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub kept: usize,
    pub matching: usize,
    /// The matching lines that are not drawn yet.
    pub waiting: usize,
}

impl Lines {
    pub fn extend(&mut self, lines: Vec<String>) {
        self.anchor
            .extend_from_slice(&lines[lines.len().saturating_sub(ANCHOR_LINES)..]);
        self.anchor
            .drain(..self.anchor.len().saturating_sub(ANCHOR_LINES));
        for line in lines {
            let is_match = matches(
                &shift_timestamp(&line, self.page_zone - self.log_zone),
                &self.search,
            );
            self.kept.push_back((line, is_match));
        }
        self.drop_oldest(self.kept.len().saturating_sub(self.length));
    }

    /// Continues after a reconnect. `tail` is the last `length` lines of the log, as sent by the new connection.
    ///
    /// Normally appends only the new lines, which follow the last known lines (`anchor`). If `tail` lacks the known
    /// lines, or if `length` has grown, replaces all lines, to avoid repeats and gaps.
    pub fn resume(&mut self, mut tail: Vec<String>, length: usize) {
        let known = (0..=tail.len()).rfind(|end| tail[..*end].ends_with(&self.anchor));
        if let Some(known) = known.filter(|_| !self.anchor.is_empty() && length <= self.length) {
            tail.drain(..known);
        } else {
            self.clear();
            self.anchor.clear();
        }
        self.length = length;
        self.extend(tail);
    }

    pub fn clear(&mut self) {
        self.drop_oldest(self.kept.len());
    }

    /// Shows only the lines that contain `text`.
    pub fn search(&mut self, text: &str) {
        self.remove_from_page(self.drawn);
        self.search = case_folded(text);
        for (line, is_match) in &mut self.kept {
            *is_match = matches(
                &shift_timestamp(line, self.page_zone - self.log_zone),
                &self.search,
            );
        }
    }

    pub fn counts(&self) -> Counts {
        let matching_from = |start| self.kept.range(start..).filter(|(_, is_match)| *is_match).count();
        Counts {
            kept: self.kept.len(),
            matching: matching_from(0),
            waiting: matching_from(self.drawn),
        }
    }

    /// Returns the matching lines without colours.
    pub fn text(&self) -> String {
        let lines = self.kept.iter().filter(|(_, is_match)| *is_match);
        lines
            .map(|(line, _)| plain(&shift_timestamp(line, self.page_zone - self.log_zone)) + "\n")
            .collect()
    }

    /// Returns the next changes for the page.
    pub fn frame(&mut self) -> Frame {
        let mut append = Vec::new();
        while append.len() < FRAME_LINES
            && let Some((line, is_match)) = self.kept.get(self.drawn)
        {
            append.extend(is_match.then(|| {
                html(
                    &shift_timestamp(line, self.page_zone - self.log_zone),
                    &self.search,
                )
            }));
            self.drawn += 1;
        }
        Frame {
            remove: std::mem::take(&mut self.outdated),
            append,
        }
    }

    fn drop_oldest(&mut self, count: usize) {
        self.remove_from_page(count.min(self.drawn));
        self.kept.drain(..count);
    }

    fn remove_from_page(&mut self, count: usize) {
        self.outdated += self.kept.range(..count).filter(|(_, is_match)| *is_match).count();
        self.drawn -= count;
    }
}

/// Shifts the timestamp at the start of a line by `by_min` minutes.
fn shift_timestamp(line: &str, by_min: i32) -> std::borrow::Cow<'_, str> {
    let shift = || {
        let (style, rest) = line.split_at(line.len() - line.trim_start_matches("\x1b[2m").len());
        let (hour, minute) = rest.get(..6)?.strip_suffix(':')?.split_once(':')?;
        let minutes =
            (hour.parse::<i32>().ok()? * 60 + minute.parse::<i32>().ok()? + by_min).rem_euclid(24 * 60);
        Some(format!(
            "{style}{:02}:{:02}{}",
            minutes / 60,
            minutes % 60,
            &rest[5..]
        ))
    };
    (by_min != 0)
        .then(shift)
        .flatten()
        .map_or(line.into(), Into::into)
}

fn matches(line: &str, search: &str) -> bool {
    search.is_empty() || case_folded(&plain(line)).contains(search)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
        range.map(|number| number.to_string()).collect()
    }

    #[test]
    fn a_reconnect_neither_repeats_lines_nor_hides_a_gap() {
        let mut lines = Lines::default();
        lines.resume(numbers(0..5), 9);
        lines.clear();
        lines.resume(numbers(0..7), 9);
        assert_eq!(lines.text(), "5\n6\n");
        lines.resume(numbers(8..10), 9);
        assert_eq!(lines.text(), "8\n9\n");
        lines.resume(numbers(7..10), 20);
        assert_eq!(lines.text(), "7\n8\n9\n");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_page_ends_up_with_the_newest_matching_lines(
            steps in prop::collection::vec((0_usize..1_200, prop::option::of("[12]?"), any::<bool>()), 1..12),
        ) {
            let (mut lines, mut page, mut end) = (Lines::default(), Vec::new(), 0);
            lines.resume(Vec::new(), 1_000);
            for (count, search, draws) in steps.into_iter().chain([(0, None, true), (0, None, true)]) {
                lines.extend(numbers(end..end + count));
                end += count;
                if let Some(search) = search {
                    lines.search(&search);
                }
                if draws {
                    let frame = lines.frame();
                    page.drain(..frame.remove);
                    page.extend(frame.append);
                }
            }
            let newest = numbers(end.saturating_sub(1_000)..end);
            let expected = newest.iter().filter(|line| line.contains(&lines.search));
            prop_assert_eq!(page, expected.map(|line| html(line, &lines.search)).collect::<Vec<_>>());
        }
    }
}
