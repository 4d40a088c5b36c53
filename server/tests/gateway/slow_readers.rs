//! Tests clients that read slowly or not at all.

use std::{io::Read as _, net::TcpStream, time::Duration};

use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::TestGateway,
    http::{read_until, send},
    monitoring::gateway_metric,
    socket::Socket,
    topics::call,
};

/// Starts a node with `count` records of 1 MB and the record `the end` in the topic `t`.
fn with_large_records(count: usize, send_timeout_s: &str) -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    home.start_real_nodes(&["--send-timeout", send_timeout_s]);
    for _ in 0..count {
        call(&home, "POST t/records", &"x".repeat(1_000_000), 200);
    }
    call(&home, "POST t/records", "the end", 200);
    home
}

fn get(home: &TestGateway, path: &str) -> TcpStream {
    send(home.port, &format!("GET /api/{path}"), "")
}

#[test]
fn every_kind_of_answer_ends_when_nobody_reads_it_but_a_slow_reader_and_a_busy_worker_stay() {
    let home = with_large_records(6, "3");
    call(&home, "PUT /api/groups/t/pulled", r#"{"start":true}"#, 200);
    let _stalled = [
        ("GET /api/topics/t/records?from=1&limit=1", ""),
        ("POST /api/groups/t/pulled/pull", "{}"),
        ("GET /api/topics/t/export", ""),
        ("GET /api/events/t?start=true", ""),
    ]
    .map(|(request, body)| {
        let mut stream = send(home.port, request, body);
        read_until(&mut stream, "xxxx");
        stream
    });
    let _sockets =
        ["/live/records/t?start=true", "/live/topic/t?from=1"].map(|path| Socket::open(home.port, path));
    let mut worker = Socket::open(
        home.port,
        "/live/records/t?group=g&start=true&limit=2&ack_timeout=600000",
    );
    let mut slow = get(&home, "events/t?start=true");
    let timed_out = || gateway_metric(&home, r#"slow_clients_total{cause="timeout"}"#);
    // Read at 400 KB a second, for more than twice the send timeout.
    for _ in 0..28 {
        slow.read_exact(&mut vec![0; 100_000]).unwrap();
        std::thread::sleep(Duration::from_millis(250));
    }
    read_until(&mut slow, "the end");
    worker.json_where(|frame| frame["payload"]["offset"] == 2);
    wait_for("six timeouts", TIMEOUT, || (timed_out() >= 6).then_some(()));
    assert_eq!(timed_out(), 6);
    wait_for("the budget is free again", TIMEOUT, || {
        (gateway_metric(&home, "output_bytes") == 0).then_some(())
    });
}

#[test]
fn stalled_readers_stay_within_the_budget_and_give_way_to_one_that_reads() {
    let home = with_large_records(2, "600");
    let _stalled: Vec<_> = (0..80).map(|_| get(&home, "events/t?start=true")).collect();
    let max_bytes = gateway_metric(&home, "output_max_bytes");
    let evicted = || gateway_metric(&home, r#"slow_clients_total{cause="memory"}"#);
    wait_for("memory is too short for a large page", 4 * TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(200));
        let bytes = gateway_metric(&home, "output_bytes");
        assert!(bytes <= max_bytes);
        (bytes > max_bytes / 2 || evicted() > 0).then_some(())
    });
    // Retry, because on a busy machine the read may time out.
    let page = wait_for("the page", 2 * TIMEOUT, || {
        Some(home.get("/api/topics/t/records?from=1")).filter(|page| page.status == 200)
    });
    let page = page.json();
    assert_eq!(page["records"].as_array().unwrap().len(), 3);
    assert!(evicted() > 0);
    read_until(&mut get(&home, "events/t?start=true"), "the end");
}
