use wiber_protocol::line::check_topic;

use super::*;

/// A test type with one parameter of every kind.
#[derive(Debug, PartialEq)]
struct Kinds {
    text: Option<String>,
    topic: Option<String>,
    number: Option<u64>,
    few: Option<u64>,
    flag: bool,
    word: Option<u8>,
    since: Option<i64>,
}

from_params!(Kinds {
    text: text(),
    topic: checked(check_topic),
    number: number(),
    few: number_in(1..=9),
    flag: flag(),
    word: one_of(&[("one", 1), ("two", 2)]),
    since: seconds(),
});

fn query(pairs: &[(&str, &str)]) -> Result<Kinds, String> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let params = Params::from_query(pairs.iter().map(owned).collect());
    params.read().map_err(ApiError::into_detail)
}

#[test]
fn a_query_is_read_by_name() {
    let read = query(&[
        ("text", ""),
        ("topic", "a/b"),
        ("number", "99999999999999999999"),
        ("few", "9"),
        ("flag", "true"),
        ("word", "two"),
        ("since", "1.5"),
    ]);
    let expected = Kinds {
        text: Some(String::new()),
        topic: Some("a/b".to_owned()),
        number: Some(u64::MAX),
        few: Some(9),
        flag: true,
        word: Some(2),
        since: Some(1_500_000),
    };
    assert_eq!(read, Ok(expected));
    let nothing = query(&[]).unwrap();
    assert_eq!((nothing.text, nothing.flag), (None, false));
}

#[test]
fn an_error_names_the_parameter_and_the_accepted_values() {
    let check = |name: &str, value: &str, expected: &str| {
        assert_eq!(query(&[(name, value)]).unwrap_err(), expected);
    };
    check(
        "number",
        "x",
        "`number` must be a whole number of at least 0, not `x`.",
    );
    check(
        "number",
        "-1",
        "`number` must be a whole number of at least 0, not `-1`.",
    );
    check(
        "number",
        "",
        "`number` must be a whole number of at least 0, not ``.",
    );
    check("few", "0", "`few` must be a whole number from 1 to 9, not `0`.");
    check("flag", "yes", "`flag` must be `true` or `false`, not `yes`.");
    check("word", "three", "`word` must be `one` or `two`, not `three`.");
    check(
        "since",
        "yesterday",
        "`since` must be a time in Unix seconds, such as 1795378200.123456, not `yesterday`.",
    );
    check(
        "topic",
        "two words",
        "`topic`: a topic has 1 to 249 bytes and no white space or control characters.",
    );
    check(
        "nubmer",
        "1",
        "Unknown parameter `nubmer`: expected `text`, `topic`, `number`, `few`, `flag`, `word` or `since`.",
    );
    let twice = query(&[("few", "1"), ("text", "a"), ("few", "1")]);
    assert_eq!(twice.unwrap_err(), "`few` is given twice.");
    let long = query(&[("few", &"ü".repeat(10_000))]).unwrap_err();
    assert_eq!(long.chars().filter(|sign| *sign == 'ü').count(), MAX_SHOWN_CHARS);
}

#[test]
fn a_route_without_parameters_rejects_every_parameter() {
    let read = |pairs: &[(&str, &str)]| {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let params = Params::from_query(pairs.iter().map(owned).collect());
        params
            .read::<NoParams>()
            .map(|NoParams| ())
            .map_err(ApiError::into_detail)
    };
    assert_eq!(read(&[]), Ok(()));
    let refused = Err("Unknown parameter `dry_run`: no parameter is allowed here.".to_owned());
    assert_eq!(read(&[("dry_run", "1")]), refused);
    assert_eq!(read(&[("dry_run", "1"), ("dry_run", "1")]), refused);
}

#[derive(Debug, PartialEq)]
struct Body {
    offset: u64,
    text: String,
    more: Option<String>,
}

from_params!(Body {
    offset: required_number(),
    text: required_text(),
    more: text(),
});

#[test]
fn a_json_object_is_read_by_key_and_its_numbers_must_be_numbers() {
    let read = |json: &str| Params::read_json::<Body>(json.as_bytes()).map_err(ApiError::into_detail);
    let expected = Body {
        offset: 3,
        text: "hi".to_owned(),
        more: None,
    };
    assert_eq!(read(r#" {"text":"hi","more":null,"offset":3}"#), Ok(expected));
    let check = |json: &str, expected: &str| assert_eq!(read(json).unwrap_err(), expected);
    check(
        "{}",
        "`offset` is missing: it must be a whole number of at least 0.",
    );
    check(
        r#"{"offset":null}"#,
        "`offset` is missing: it must be a whole number of at least 0.",
    );
    check(r#"{"offset":1}"#, "`text` is missing: it must be a string.");
    check(
        r#"{"offset":"1"}"#,
        "`offset` must be a whole number of at least 0, not the string `1`.",
    );
    check(
        r#"{"offset":1.5}"#,
        "`offset` must be a whole number of at least 0, not `1.5`.",
    );
    check(
        r#"{"offset":1,"text":[1]}"#,
        "`text` must be a string, not `[1]`.",
    );
    check(r#"{"offset":1,"offset":2}"#, "`offset` is given twice.");
    check(
        r#"{"to":1}"#,
        "Unknown key `to`: expected `offset`, `text` or `more`.",
    );
    let no_object = "Expected a JSON object with `offset`, `text` and `more`";
    check("[1]", &format!("{no_object}."));
    let cut_off = read("{\"offset\":").unwrap_err();
    assert!(
        cut_off.starts_with(&format!("{no_object} (EOF while parsing")),
        "{cut_off}"
    );
}
