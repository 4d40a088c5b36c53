use wiber_client::RecordDetails;

use super::*;

fn record(text: &str) -> RecordDetails {
    RecordDetails {
        topic: "lobby".to_owned(),
        id: "m-1".to_owned(),
        offset: 7,
        ts_us: 1_729_459_200_123_456,
        corrected_us: 1_729_459_200_123_457,
        logical_time: 40,
        clock_type: "logical".to_owned(),
        node: "n1".to_owned(),
        log_index: 9,
        text: text.to_owned(),
        ..RecordDetails::default()
    }
}

fn format_text_record(form: FormatKind, for_terminal: bool, text: &str) -> String {
    let mut out = Vec::new();
    let format = Format { form, for_terminal };
    format.write(&record(text), &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

fn by_template(template: &str, text: &str) -> Result<String, String> {
    let pieces = parse(template).map_err(|error| error.to_string())?;
    Ok(format_text_record(FormatKind::Template(pieces), false, text))
}

#[test]
fn placeholders_become_fields_and_other_text_stays() {
    let check = |template, expected: &str| assert_eq!(by_template(template, "hi %s").unwrap(), expected);
    check("%t[%o] %k=%s\\n", "lobby[7] m-1=hi %s\n");
    check("%T %C %L %n", "1729459200.123456 1729459200.123457 40 n1");
    check("%B %h %d", "- - -");
    check("100%%\\t\\\\n\\r", "100%\t\\n\r");
    check("", "");
    check("µ%oµ", "µ7µ");
}

#[test]
fn an_invalid_template_is_rejected() {
    let check = |template, expected: &str| assert_eq!(by_template(template, "").unwrap_err(), expected);
    check("%x", "unknown placeholder or escape `%x` in the template");
    check("\\q", "unknown placeholder or escape `\\q` in the template");
    check("100%", "the template ends in a single `%`");
    check("a\\", "the template ends in a single `\\`");
}

#[test]
fn a_terminal_gets_no_control_characters_and_a_pipe_gets_every_byte() {
    let template = || FormatKind::Template(parse("%s").unwrap());
    let text = "it\x1b[2J\tis\nlate\u{9b}\u{202e}\r";
    assert_eq!(format_text_record(template(), true, text), "it[2J\tis late");
    assert_eq!(format_text_record(template(), false, text), text);
    let readable = format_text_record(FormatKind::Readable(ReadableLineOptions::default()), true, text);
    assert!(readable.ends_with("  it[2J\tis late\n"), "{readable:?}");
    let piped = format_text_record(FormatKind::Readable(ReadableLineOptions::default()), false, text);
    assert!(piped.contains(text), "{piped:?}");
}

#[test]
fn json_is_one_line_with_escaped_control_characters() {
    let text = "a\nb\x1b\x7f\u{9b}µ";
    let json = format_text_record(FormatKind::Json, false, text);
    assert!(json.ends_with("}\n"), "{json}");
    assert!(!json.trim_end().contains(char::is_control), "{json:?}");
    assert_eq!(
        serde_json::from_str::<RecordDetails>(&json).unwrap(),
        record(text)
    );
}

#[test]
fn a_time_out_of_range_is_printed_as_its_number() {
    assert_eq!(local_time(i64::MAX), i64::MAX.to_string());
}

#[test]
fn optional_fields_are_printed_for_records_that_have_them() {
    let mut record = record("hi");
    record.bound_us = Some(1_000_250);
    record.headers = [("a", "1"), ("b", "x y")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    record.delivery = Some(2);
    let written = |form| {
        let mut out = Vec::new();
        let for_terminal = false;
        Format { form, for_terminal }
            .write(&record.clone(), &mut out)
            .unwrap();
        String::from_utf8(out).unwrap()
    };
    let template = parse("%B %h %d").unwrap();
    assert_eq!(written(FormatKind::Template(template)), "1.000250 a=1,b=x y 2");
    let readable = written(FormatKind::Readable(ReadableLineOptions {
        headers: true,
        topics: true,
        ..ReadableLineOptions::default()
    }));
    assert!(
        readable.ends_with("  lobby  delivery 2  a=1,b=x y  hi\n"),
        "{readable}"
    );
}

#[test]
fn binary_data_is_its_bytes_in_a_pipe_and_a_byte_count_for_people() {
    let record = RecordDetails {
        data: Some("/wA=".to_owned()),
        ..record("\u{fffd}\0")
    };
    let written = |form, for_terminal| {
        let mut out = Vec::new();
        Format { form, for_terminal }
            .write(&record.clone(), &mut out)
            .unwrap();
        out
    };
    let template = || FormatKind::Template(parse("%s").unwrap());
    assert_eq!(written(template(), false), [0xff, 0]);
    assert_eq!(written(template(), true), "\u{fffd}".as_bytes());
    let readable = written(FormatKind::Readable(ReadableLineOptions::default()), false);
    assert!(readable.ends_with(b"  (2 bytes)\n"), "{readable:?}");
}

#[test]
fn a_key_is_safe_text_in_every_format() {
    let mut record = record("");
    (record.key, record.ends_key) = (Some("=a\n\u{9b}".to_owned()), true);
    for (form, expected) in [
        (
            FormatKind::Readable(ReadableLineOptions::default()),
            r"  [=a\u000a\u009b] (ended)",
        ),
        (FormatKind::Template(parse("%K|%E").unwrap()), "=a |1"),
        (FormatKind::Json, r#""key":"=a\n\u009b","ends_key":true}"#),
        (FormatKind::Csv, ",\"'=a\n\",\"ended\""),
    ] {
        let (mut out, for_terminal) = (Vec::new(), true);
        Format { form, for_terminal }.write(&record, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.trim_end().ends_with(expected), "{text:?}");
    }
}
