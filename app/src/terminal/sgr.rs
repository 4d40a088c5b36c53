//! Converts a console line with ANSI escape sequences to safe HTML.
//!
//! A log line may contain text from a client. Such text could contain control sequences that move the cursor of a
//! terminal, change the title of its window or open links. So this parser supports only one sequence: *select graphic
//! rendition* (`ESC [ … m`, ECMA-48 §8.3.117), which sets colours and font styles. It skips every other sequence. It
//! also drops control characters, and characters that change the direction of the text.
//!
//! Each line starts without a style. So a colour that is never reset affects only its own line.

use crate::markup::{Markup, markup};

/// Maximum number of characters of a line that are shown. In a longer line, an ellipsis replaces the rest.
pub const LINE_CHARS: usize = 4_000;

/// The eight terminal colours. Bright variants are drawn in the normal colour. If a code from 90 to 97 selected the
/// bright variant, the text is also bold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Colour {
    Black,
    Red,
    Green,
    Yellow,
    Blue,
    Magenta,
    Cyan,
    White,
}

impl Colour {
    const ALL: [Self; 8] = [
        Self::Black,
        Self::Red,
        Self::Green,
        Self::Yellow,
        Self::Blue,
        Self::Magenta,
        Self::Cyan,
        Self::White,
    ];

    /// Returns the colour at index `number` of the 16-colour palette, and whether it is a bright variant. Returns
    /// `None` if `number` is 16 or higher.
    fn of_palette(number: u16) -> Option<(Self, bool)> {
        let colour = Self::ALL.get(usize::from(number % 8))?;
        (number < 16).then_some((*colour, number >= 8))
    }

    /// Returns the terminal colour with the nearest hue. Returns `None` for a grey, because some greys are unreadable
    /// in one of the two page themes.
    fn of_rgb(red: u16, green: u16, blue: u16) -> Option<Self> {
        let strongest = red.max(green).max(blue);
        if strongest - red.min(green).min(blue) < 40 {
            return None;
        }
        let present = |part: u16| usize::from(part * 3 > strongest * 2);
        Self::ALL
            .get(present(red) | present(green) << 1 | present(blue) << 2)
            .copied()
    }

    fn class(self) -> &'static str {
        match self {
            Self::Black => "k",
            Self::Red => "r",
            Self::Green => "g",
            Self::Yellow => "y",
            Self::Blue => "b",
            Self::Magenta => "v",
            Self::Cyan => "c",
            Self::White => "w",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the four attributes are independent in ECMA-48 too"
)]
pub struct Style {
    pub colour: Option<Colour>,
    pub bold: bool,
    pub dim: bool,
    pub italic: bool,
    pub underline: bool,
}

/// A piece of text in one style. The text is never empty, and tabs are the only control characters in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub style: Style,
    pub text: String,
}

/// Splits a console line into pieces of text with the same style.
pub fn parse(line: &str) -> Vec<Span> {
    let mut builder = SpanBuilder::default();
    let mut chars = line.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '\u{1b}' => match chars.peek().copied() {
                Some('[') => {
                    chars.next();
                    parse_control_sequence(&mut chars, &mut builder.style);
                }
                Some(']' | 'P' | 'X' | '^' | '_') => {
                    chars.next();
                    skip_control_string(&mut chars);
                }
                _ => skip_escape_sequence(&mut chars),
            },
            '\u{9b}' => parse_control_sequence(&mut chars, &mut builder.style),
            '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}' => skip_control_string(&mut chars),
            _ if is_dropped(char) => {}
            _ => {
                if !builder.put(char) {
                    break;
                }
            }
        }
    }
    builder.spans
}

type Chars<'a> = std::iter::Peekable<std::str::Chars<'a>>;

#[derive(Default)]
struct SpanBuilder {
    style: Style,
    spans: Vec<Span>,
    chars: usize,
}

impl SpanBuilder {
    /// Appends a character to the line and returns true. If the line already has [`LINE_CHARS`] characters, appends an
    /// ellipsis instead and returns false.
    fn put(&mut self, char: char) -> bool {
        self.chars += 1;
        let full = self.chars > LINE_CHARS;
        let char = if full { '…' } else { char };
        match self.spans.last_mut() {
            Some(span) if span.style == self.style => span.text.push(char),
            _ => self.spans.push(Span {
                style: self.style,
                text: char.to_string(),
            }),
        }
        !full
    }
}

/// Returns true for control characters except the tab, and for characters that reorder or hide text (Unicode TR 9 §2,
/// TR 36 §3.1).
fn is_dropped(char: char) -> bool {
    (char.is_control() && char != '\t')
        || matches!(char, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Parses the rest of a control sequence after its `CSI` introducer. An invalid character ends the sequence and is not
/// consumed, so the caller parses it like any other character.
fn parse_control_sequence(chars: &mut Chars<'_>, style: &mut Style) {
    let mut parameters = String::new();
    let mut private = false;
    while let Some(char) = chars.peek().copied() {
        match char {
            '0'..='9' | ';' | ':' => parameters.push(char),
            '<'..='?' | ' '..='/' => private = true,
            '@'..='~' => {
                chars.next();
                if char == 'm' && !private {
                    select_graphic_rendition(&parameters, style);
                }
                return;
            }
            _ => return,
        }
        chars.next();
    }
}

/// Skips a control string after its introducer (`OSC`, `DCS`, `SOS`, `PM` or `APC`). The string ends at a bell
/// character, at a string terminator or at the end of the line.
fn skip_control_string(chars: &mut Chars<'_>) {
    while let Some(char) = chars.next() {
        match char {
            '\u{7}' | '\u{9c}' => return,
            '\u{1b}' if chars.peek() == Some(&'\\') => {
                chars.next();
                return;
            }
            _ => {}
        }
    }
}

/// Skips an escape sequence after its `ESC`: intermediate bytes and one final byte.
fn skip_escape_sequence(chars: &mut Chars<'_>) {
    while let Some(char) = chars.peek().copied() {
        match char {
            ' '..='/' => chars.next(),
            '0'..='~' => {
                chars.next();
                return;
            }
            _ => return,
        };
    }
}

fn select_graphic_rendition(parameters: &str, style: &mut Style) {
    // Both `;` and `:` separate numbers. A number that is too large is ignored, like every unknown code.
    let mut numbers = parameters.split([';', ':']).map(|number| {
        if number.is_empty() {
            0
        } else {
            number.parse().unwrap_or(u16::MAX)
        }
    });
    while let Some(number) = numbers.next() {
        match number {
            0 => *style = Style::default(),
            1 => style.bold = true,
            2 => style.dim = true,
            3 => style.italic = true,
            4 => style.underline = true,
            22 => (style.bold, style.dim) = (false, false),
            23 => style.italic = false,
            24 => style.underline = false,
            30..=37 => style.colour = Colour::of_palette(number - 30).map(|(colour, _)| colour),
            90..=97 => {
                style.colour = Colour::of_palette(number - 90).map(|(colour, _)| colour);
                style.bold = true;
            }
            38 => style.colour = extended_colour(&mut numbers),
            // Background colours are not drawn, but their parameters have to be skipped.
            48 | 58 => _ = extended_colour(&mut numbers),
            39 => style.colour = None,
            _ => {}
        }
    }
}

fn extended_colour(numbers: &mut impl Iterator<Item = u16>) -> Option<Colour> {
    match numbers.next()? {
        5 => match numbers.next()? {
            number @ 0..16 => Colour::of_palette(number).map(|(colour, _)| colour),
            number @ 16..232 => {
                let cube = number - 16;
                Colour::of_rgb(cube / 36 * 51, cube / 6 % 6 * 51, cube % 6 * 51)
            }
            _ => None,
        },
        2 => {
            let (red, green, blue) = (numbers.next()?, numbers.next()?, numbers.next()?);
            Colour::of_rgb(red.min(255), green.min(255), blue.min(255))
        }
        _ => None,
    }
}

/// Converts a console line to an HTML `div` that contains `span`s. Escapes any markup in the line, and highlights each
/// occurrence of `search`. The caller must pass `search` through [`case_folded`] first.
pub fn html(line: &str, search: &str) -> Markup {
    let mut marked = Vec::new();
    if !search.is_empty() {
        let text = case_folded(&plain(line));
        marked.resize(text.len(), false);
        for (start, _) in text.match_indices(search) {
            marked[start..start + search.len()].fill(true);
        }
    }
    let (mut html, mut at) = (markup!("<div>"), 0);
    for Span { style, text } in parse(line) {
        let marks = marked.get(at..at + text.len());
        at += text.len();
        let text = marks.map_or_else(|| Markup::from_part(&text), |marks| with_marks(&text, marks));
        let classes = style.classes();
        if classes.is_empty() {
            html.push(&text);
        } else {
            html.push(&markup!("<span class=\"{classes}\">{text}</span>"; classes, text));
        }
    }
    html.push(&markup!("</div>"));
    html
}

/// Escapes `text` and highlights the search matches. `marks[i]` is true if byte `i` of `text` is part of a match.
fn with_marks(mut text: &str, marks: &[bool]) -> Markup {
    let mut html = Markup::default();
    for run in marks.chunk_by(bool::eq) {
        let part = &text[..run.len()];
        html.push(&if run[0] {
            markup!("<mark>{}</mark>", part)
        } else {
            Markup::from_part(&part)
        });
        text = &text[run.len()..];
    }
    html
}

/// Converts `text` to ASCII lower case, so that a search ignores case. Byte positions in the result are the same as in
/// `text`.
pub fn case_folded(text: &str) -> String {
    text.to_ascii_lowercase()
}

/// Converts a console line to plain text, for the clipboard.
pub fn plain(line: &str) -> String {
    parse(line).into_iter().map(|span| span.text).collect()
}

impl Style {
    fn classes(self) -> String {
        let mut classes = Vec::new();
        classes.extend(self.colour.map(Colour::class));
        classes.extend(self.bold.then_some("bold"));
        classes.extend(self.dim.then_some("dim"));
        classes.extend(self.italic.then_some("italic"));
        classes.extend(self.underline.then_some("under"));
        classes.join(" ")
    }
}

#[cfg(test)]
mod tests;
