//! Formats tables with aligned columns. The escape sequences for colours do not count for a column's width.

use clap::builder::styling::{AnsiColor, Effects, Style as Look};

use crate::exit;

/// The style of the output: with or without colours.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Style {
    pub(crate) coloured: bool,
}

impl Style {
    pub(crate) fn paint(self, text: &str, look: Look) -> String {
        if self.coloured && !look.is_plain() && !text.is_empty() {
            format!("{look}{text}{look:#}")
        } else {
            text.to_owned()
        }
    }
}

pub(crate) const GOOD_STYLE: Look = AnsiColor::Green.on_default();
pub(crate) const WARNING_STYLE: Look = AnsiColor::Yellow.on_default();
pub(crate) const ERROR_STYLE: Look = AnsiColor::Red.on_default().effects(Effects::BOLD);
pub(crate) const FAINT_STYLE: Look = Look::new().effects(Effects::DIMMED);
const HEADER_STYLE: Look = Look::new().effects(Effects::BOLD);

/// A cell with more characters than this does not widen its column. Otherwise, one long cell would make every line too
/// long.
const MAX_COUNTED_CHARS: usize = 40;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    head: &'static str,
    is_number: bool,
    /// The text between the previous column and this column, such as ` ± `. If this column's cell is empty, spaces are
    /// printed instead.
    separator: &'static str,
}

impl Column {
    pub(crate) const fn text(head: &'static str) -> Self {
        Self {
            head,
            is_number: false,
            separator: "  ",
        }
    }

    /// Creates a column of numbers, which is aligned to the right.
    pub(crate) const fn number(head: &'static str) -> Self {
        Self {
            is_number: true,
            ..Self::text(head)
        }
    }

    /// Creates a column of error bounds, such as the `± 14` in `250 ± 14`.
    pub(crate) const fn plus_minus(head: &'static str) -> Self {
        Self {
            separator: " ± ",
            ..Self::number(head)
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cell {
    text: String,
    look: Look,
}

impl Cell {
    /// The style of text without colour or emphasis.
    pub(crate) const PLAIN: Look = Look::new();

    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            look: Look::new(),
        }
    }

    /// Creates a cell from text that comes from a node or a message. Control characters become spaces, because a
    /// terminal would execute them.
    pub(crate) fn from_untrusted_text(text: &str) -> Self {
        Self::new(exit::one_line(text))
    }

    pub(crate) fn yes_or_no(is_so: bool) -> Self {
        Self::new(if is_so { "yes" } else { "no" })
    }

    /// Creates a cell with a formatted value, or with `-` for `None`.
    pub(crate) fn value_or_dash<T>(value: Option<T>, write: impl FnOnce(T) -> String) -> Self {
        value.map_or_else(|| Self::new("-"), |value| Self::new(write(value)))
    }

    /// Creates a cell with a formatted value, or an empty cell for `None`.
    pub(crate) fn value_or_blank<T>(value: Option<T>, write: impl FnOnce(T) -> String) -> Self {
        Self::new(value.map_or_default(write))
    }

    pub(crate) fn with_style(self, look: Look) -> Self {
        Self { look, ..self }
    }
}

/// Formats a table with a header line. A row may have fewer cells than the table has columns.
///
/// Each column is as wide as its widest cell. Cells of more than [`MAX_COUNTED_CHARS`] characters and the last cell of
/// each row do not count.
pub(crate) fn grid(columns: &[Column], rows: &[Vec<Cell>], style: Style) -> String {
    grid_page(columns, &mut Vec::new(), rows, style)
}

/// Formats the next rows of a [`grid`]. `widths` is empty for the first page, which gets the header line. Later pages can
/// only widen a column.
pub(crate) fn grid_page(
    columns: &[Column],
    widths: &mut Vec<usize>,
    rows: &[Vec<Cell>],
    style: Style,
) -> String {
    let heads: Vec<Cell> = columns
        .iter()
        .map(|column| Cell::new(column.head).with_style(HEADER_STYLE))
        .collect();
    let head_line = widths.is_empty().then_some(&heads);
    widths.resize(columns.len(), 0);
    for row in std::iter::once(&heads).chain(rows) {
        let counted = row.len().saturating_sub(1);
        for (width, cell) in widths.iter_mut().zip(&row[..counted]) {
            let chars = cell.text.chars().count();
            if chars <= MAX_COUNTED_CHARS {
                *width = chars.max(*width);
            }
        }
    }
    head_line
        .into_iter()
        .chain(rows)
        .map(|row| line(columns, widths, row, style) + "\n")
        .collect()
}

fn line(columns: &[Column], widths: &[usize], row: &[Cell], style: Style) -> String {
    let mut out = String::new();
    // The spaces and separators before the next text. They are not printed at the end of the line.
    let mut blanks = String::new();
    for (at, cell) in row.iter().enumerate() {
        let column = &columns[at];
        let padding = " ".repeat(widths[at].saturating_sub(cell.text.chars().count()));
        match column.separator {
            _ if at == 0 => {}
            separator if cell.text.is_empty() => blanks.push_str(&" ".repeat(separator.chars().count())),
            separator => blanks.push_str(separator),
        }
        if column.is_number {
            blanks.push_str(&padding);
        }
        if !cell.text.is_empty() {
            out.push_str(&std::mem::take(&mut blanks));
            out.push_str(&style.paint(&cell.text, cell.look));
        }
        if !column.is_number {
            blanks.push_str(&padding);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [Column; 4] = [
        Column::text("id"),
        Column::number("offset"),
        Column::plus_minus("bound"),
        Column::text(""),
    ];

    fn rows() -> Vec<Vec<Cell>> {
        let row = |words: [&str; 4]| words.map(Cell::new).to_vec();
        let mut rows = vec![
            row(["n1", "+12 µs", "140 µs", ""]),
            row(["number-two", "-1.250000 s ", "", "a remark of any length"]),
        ];
        rows.push(vec![
            Cell::new("n3"),
            Cell::new("no answer").with_style(ERROR_STYLE),
        ]);
        rows
    }

    #[test]
    fn columns_are_aligned_and_no_line_ends_in_spaces() {
        let expected = "\
id                offset ±  bound
n1                +12 µs ± 140 µs
number-two  -1.250000 s            a remark of any length
n3             no answer
";
        assert_eq!(grid(&COLUMNS, &rows(), Style::default()), expected);
    }

    #[test]
    fn a_very_long_cell_lengthens_only_its_own_line() {
        let long = "x".repeat(MAX_COUNTED_CHARS + 1);
        let rows = [[&long, "1", "2", ""], ["n1", "3", "4", ""]];
        let rows = rows.map(|row| row.map(Cell::new).to_vec());
        assert_eq!(
            grid(&COLUMNS, &rows, Style::default()),
            format!("id  offset ± bound\n{long}       1 ±     2\nn1       3 ±     4\n")
        );
    }

    #[test]
    fn colours_do_not_change_the_alignment() {
        let coloured = grid(&COLUMNS, &rows(), Style { coloured: true });
        assert!(
            coloured.contains("\x1b[1m\x1b[31mno answer\x1b[0m"),
            "{coloured:?}"
        );
        let mut plain = String::new();
        for part in coloured.split('\x1b') {
            plain.push_str(
                part.strip_prefix('[')
                    .map_or(part, |rest| rest.split_once('m').map_or(rest, |(_, text)| text)),
            );
        }
        assert_eq!(plain, grid(&COLUMNS, &rows(), Style::default()));
    }

    #[test]
    fn control_characters_from_a_node_become_spaces() {
        assert_eq!(
            Cell::from_untrusted_text("it\x1b[2J is\nlate").text,
            "it [2J is late"
        );
    }
}
