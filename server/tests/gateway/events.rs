//! Tests how a stream of events is resumed.

use std::io::{BufRead as _, BufReader, Write as _};

use crate::{
    home::{TestGateway, real_node},
    http::connect,
    topics::call,
};

/// Reads the event stream up to the record with the text `last`. Returns the text that was read, and that record's
/// event id.
fn read_stream_until(home: &TestGateway, id: &str, last: &str) -> (String, String) {
    let (mut stream, mut seen) = (connect(home.port), String::new());
    write!(
        stream,
        "GET /api/events/t?start=true HTTP/1.0\r\nhost: localhost\r\nlast-event-id: {id}\r\n\r\n"
    )
    .unwrap();
    for line in BufReader::new(stream).lines().take(60).map(Result::unwrap) {
        match line.strip_prefix("id: ") {
            Some(id) if seen.contains(last) => return (seen, id.to_owned()),
            _ => seen += &line,
        }
    }
    panic!("no {last} in {seen}");
}

#[test]
fn an_id_continues_its_topic_and_does_not_skip_a_new_one() {
    let home = real_node("");
    let publish = |texts: [&str; 2]| texts.map(|text| call(&home, "POST t/records", text, 200));
    publish(["old-1", "old-2"]);
    let (_, id) = read_stream_until(&home, "", "old-1");
    assert!(!read_stream_until(&home, &id, "old-2").0.contains("old-1"));
    call(&home, "DELETE t", "", 200);
    call(&home, "PUT t?from_one=true", "", 200);
    publish(["new-1", "new-2"]);
    let (seen, _) = read_stream_until(&home, &id, "new-2");
    assert!(seen.contains("skipped") && seen.contains("new-1"), "{seen}");
}
