//! Tests event streams and WebSockets by key, and the results of jobs, with a real node.

use std::io::{BufRead as _, BufReader, Write as _};

use serde_json::{Value, json};

use crate::{
    home::{TestGateway, real_node},
    http::connect,
    socket::Socket,
    topics::call,
};

fn pull(home: &TestGateway) -> Value {
    call(home, "POST /api/groups/t/g/pull", r#"{"wait_ms":20000}"#, 200)["records"][0].take()
}

#[test]
fn a_stream_and_a_socket_deliver_only_their_keys() {
    let home = real_node("");
    for key in ["a.1", "b.1", "a.2", "b.2"] {
        call(&home, &format!("POST t/records?key={key}"), key, 200);
    }
    let mut stream = connect(home.port);
    write!(
        stream,
        "GET /api/events/t?start=true&keys=b.%3E HTTP/1.0\r\nhost: localhost\r\n\r\n"
    )
    .unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let texts = lines.filter_map(|line| {
        let event: Value = serde_json::from_str(line.strip_prefix("data: ")?).unwrap();
        event["text"].as_str().map(str::to_owned)
    });
    assert_eq!(texts.take(2).collect::<Vec<_>>(), ["b.1", "b.2"]);

    let mut socket = Socket::open(home.port, "/live/records/t?table=true&key=a.2");
    assert_eq!(
        socket.json_where(|frame| frame["event"] == "record")["payload"]["offset"],
        3
    );
    for query in ["t?key=a&keys=a", "t.*?key=a", "t?keys=%3E.a"] {
        call(&home, &format!("GET /api/events/{query}"), "", 422);
    }
}

#[test]
fn a_worker_over_http_answers_a_waiting_request() {
    let home = real_node("");
    call(&home, "PUT /api/groups/t/g", r#"{"start":true}"#, 200);
    let late = call(&home, "POST t/result?id=j&timeout_ms=1", "hello", 504);
    assert_eq!(
        [&late["code"], &late["id"], &late["offset"]],
        [&json!("result_timeout"), &json!("j"), &json!(1)]
    );
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| call(&home, "POST t/result?id=j", "hello", 200));
        let job = pull(&home);
        assert_eq!(job["headers"]["result-ttl-ms"], "3600000");
        let result = json!({"topic": "results.t", "key": job["id"], "ttl_ms": 3_600_000, "text": "HELLO"});
        let finish = json!({"receipt": job["receipt"], "messages": [result]});
        call(&home, "POST /api/groups/t/g/ack", &finish.to_string(), 200);
        assert_eq!(waiting.join().unwrap()["text"], "HELLO");
    });
    assert_eq!(call(&home, "GET t/result/j", "", 200)["text"], "HELLO");
    let arguments = r#"{"topic":"t","message_id":"j","offset":1}"#;
    assert_eq!(
        call(&home, "POST /api/fn/await_result", arguments, 200)["text"],
        "HELLO"
    );
    call(&home, &format!("POST {}/result", "t".repeat(249)), "", 422);
}

#[test]
fn a_waiting_request_gets_the_error_of_its_dead_job() {
    let home = real_node("");
    call(&home, "PUT /api/groups/t/g", r#"{"start":true}"#, 200);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| call(&home, "POST t/result", "hello", 409));
        let reject = json!({"receipt": pull(&home)["receipt"], "error": "no luck"});
        call(&home, "POST /api/groups/t/g/reject", &reject.to_string(), 200);
        let dead = waiting.join().unwrap();
        assert_eq!([&dead["code"], &dead["error"]], ["job_dead", "no luck"]);
    });
}
