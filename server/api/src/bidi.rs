//! Keeps a user's right-to-left text from reordering the words around it (Unicode's bidirectional algorithm, UAX 9).
//!
//! The HTML element `<bdi>` is not enough: a stray U+2069 in the text ends the isolation, and titles and labels cannot
//! contain elements.

const ISOLATE: char = '\u{2068}';
const END_OF_ISOLATE: char = '\u{2069}';

/// Returns `text` in a form that is safe to insert into any sentence. Replaces characters that force a direction with
/// `�`, and isolates each line that has right-to-left letters. All other text is unchanged. It is safe to pass text
/// that contains the result of an earlier call.
pub fn isolate_bidi(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(isolated_line).collect();
    lines.join("\n")
}

fn isolated_line(line: &str) -> String {
    let outer = usize::from(line.contains(is_right_to_left));
    let (mut safe, mut open) = (String::from(ISOLATE).repeat(outer), outer);
    for letter in line.chars() {
        safe.push(match letter {
            ISOLATE => {
                open += 1;
                letter
            }
            END_OF_ISOLATE if open > outer => {
                open -= 1;
                letter
            }
            '\r' if open > 0 => ' ',
            // Replace the characters that could let a text direction leak into the surrounding text. Those up to U+2029
            // end a paragraph. The others force a direction, or begin or end a Unicode directional isolate.
            '\u{1c}'..='\u{1e}' | '\u{85}' | '\u{2029}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '�',
            _ => letter,
        });
    }
    safe + &String::from(END_OF_ISOLATE).repeat(open)
}

fn is_right_to_left(letter: char) -> bool {
    matches!(
        u32::from(letter),
        0x590..=0x8ff | 0x200f | 0xfb1d..=0xfdff | 0xfe70..=0xfefe | 0x1_0800..=0x1_0fff | 0x1_e800..=0x1_efff
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_direction_reaches_beyond_the_text() {
        for (text, expected) in [
            ("größe\r\n7", "größe\r\n7"),
            ("a\u{2069}\u{202e}b", "a��b"),
            ("\u{2068}a", "\u{2068}a\u{2069}"),
            ("a\nא\u{2069}\u{2029}", "a\n\u{2068}א��\u{2069}"),
        ] {
            assert_eq!(isolate_bidi(text), expected);
        }
        assert!(!isolate_bidi(&isolate_bidi("א")).contains('�'));
    }
}
