use proptest::prelude::*;

use super::*;

/// Checks that `line` is parsed into the spans that `expect` describes. In `expect`, `{g:text}` stands for green
/// text, and text without braces has no style.
fn check(line: &str, expect: &str) {
    let shown: String = parse(line)
        .into_iter()
        .map(|span| match span.style.classes() {
            classes if classes.is_empty() => span.text,
            classes => format!("{{{classes}:{}}}", span.text),
        })
        .collect();
    assert_eq!(shown, expect, "{line:?}");
}

#[test]
fn colours_and_font_styles_are_kept() {
    check("\x1b[32m INFO\x1b[0m ready", "{g: INFO} ready");
    check(
        "\x1b[2m12:00\x1b[0m \x1b[1;33mWARN\x1b[22m slow\x1b[m.",
        "{dim:12:00} {y bold:WARN}{y: slow}.",
    );
    check("\x1b[91mbad\x1b[39m only bold", "{r bold:bad}{bold: only bold}");
    check("\x1b[3;4mboth\x1b[23m\x1b[24m none", "{italic under:both} none");
}

#[test]
fn extended_colours_map_to_the_nearest_colour_and_backgrounds_are_ignored() {
    check(
        "\x1b[38;5;196mred\x1b[38;2;30;200;40mgreen\x1b[38:5:4mblue",
        "{r:red}{g:green}{b:blue}",
    );
    check("\x1b[48;5;31;1mbold, not red", "{bold:bold, not red}");
    check("\x1b[38;5;240mgrey\x1b[41mplain", "greyplain");
    check("\x1b[38;5m\x1b[38m\x1b[38;2;1mcut short", "cut short");
}

#[test]
fn every_other_sequence_is_dropped() {
    check("a\x1b[2Jb\x1b[10;20Hc\x1b[?25ld\x1b[>4;2me", "abcde");
    check(
        "\x1b]0;title\x07text \x1b]8;;http://x\x1b\\link\x1b]8;;\x1b\\",
        "text link",
    );
    check("\x1bPq#0\x1b\\after \x1b_apc\u{9c}more", "after more");
    check("\x1b(Bascii \x1bcreset \x1b7save", "ascii reset save");
    check("\u{9b}31mred \u{9d}0;title\u{9c}too", "{r:red too}");
}

#[test]
fn control_characters_and_bidirectional_overrides_are_dropped() {
    check("a\rb\x08c\x07d\x00e\x7ff\tg", "abcdef\tg");
    check("user\u{202e}txt.exe\u{2066}\u{200b}\u{2028}", "usertxt.exe");
}

#[test]
fn unterminated_sequences_are_skipped() {
    for line in [
        "tail\x1b",
        "tail\x1b[",
        "tail\x1b[31",
        "tail\x1b]0;title",
        "tail\x1bP",
        "tail\x1b(",
        "tail\u{9b}",
    ] {
        check(line, "tail");
    }
    check("\x1b[3é", "é");
    check("\x1b[31\x1b[32mgreen", "{g:green}");
    check("\x1b[99999999999999999999mplain", "plain");
}

#[test]
fn a_colour_does_not_reach_the_next_line() {
    check("\x1b[31mred", "{r:red}");
    check("next", "next");
}

#[test]
fn markup_in_a_line_is_escaped() {
    assert_eq!(
        html("<img src=x onerror=\"a()\"> & \x1b[31m</span><b>"),
        "<div>&lt;img src=x onerror=&quot;a()&quot;&gt; &amp; <span class=\"r\">&lt;/span&gt;&lt;b&gt;</span></div>"
    );
}

#[test]
fn a_very_long_line_is_cut_with_an_ellipsis() {
    let shown = plain(&"x".repeat(LINE_CHARS + 10));
    assert_eq!(shown.chars().count(), LINE_CHARS + 1);
    assert!(shown.ends_with("x…"));
}

proptest! {
    #[test]
    fn the_html_contains_only_spans_and_escaped_text(line in "(\\PC|[\\x00-\\x1f\\x7f-\\x9f]|\x1b\\[[0-9;:]{0,9}[a-z]?){0,60}") {
        let spans = parse(&line);
        for span in &spans {
            prop_assert!(!span.text.is_empty());
            prop_assert!(!span.text.chars().any(is_dropped));
        }
        let html = html(&line);
        let inside = html.trim_start_matches("<div>").trim_end_matches("</div>");
        let left = inside.replace("</span>", "").split("<span class=\"").enumerate()
            .map(|(place, part)| if place == 0 { part } else { part.split_once("\">").map_or(part, |cut| cut.1) })
            .collect::<String>();
        prop_assert!(!left.contains(['<', '>', '"']), "{}", left);
    }

    #[test]
    fn text_without_control_characters_is_unchanged(line in "[ -~äöü€]{0,200}") {
        prop_assert_eq!(plain(&line), line);
    }
}

fn html(line: &str) -> String {
    super::html(line, "").to_string()
}

#[test]
fn a_match_is_marked_across_styles() {
    assert_eq!(
        super::html("é A\x1b[31m<b", "a<"),
        "<div>é <mark>A</mark><span class=\"r\"><mark>&lt;</mark>b</span></div>"
    );
}
