//! Tests cluster time with real processes: the nodes must estimate the error of each clock, and records from different
//! nodes must have comparable timestamps.

use std::{
    net::UdpSocket,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::support::{
    TIMEOUT,
    cluster::Cluster,
    conn::Conn,
    rows::{Row, parse_row},
    wait_for,
};

const WRONG_CLOCK_OPTIONS: [&[&str]; 3] = [
    &["--clock-skew-ms", "250", "--allow-faults"],
    &["--clock-skew-ms", "-40", "--allow-faults"],
    &["--clock-drift-ppm", "30", "--allow-faults"],
];

#[track_caller]
fn start_with_wrong_clocks() -> Cluster {
    start_with(&WRONG_CLOCK_OPTIONS)
}

/// Starts three nodes with these options, and waits until their clocks are synchronised.
#[track_caller]
fn start_with(options: &[&[&str]; 3]) -> Cluster {
    let mut cluster = Cluster::with_long_timeouts();
    for (at, options) in options.iter().enumerate() {
        cluster.start_node_with(at, options);
    }
    cluster.wait_for_leader();
    wait_for("all clocks are synchronised", TIMEOUT, || {
        (0..3)
            .all(|at| is_synchronised(&clock_status(&cluster, at)))
            .then_some(())
    });
    cluster
}

fn clock_status(cluster: &Cluster, at: usize) -> Value {
    cluster
        .status(at)
        .map_or(Value::Null, |status| status["clock"].clone())
}

fn is_synchronised(clock: &Value) -> bool {
    clock["state"] == "synchronised"
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

fn inject_clock_fault(cluster: &Cluster, at: usize, fault: &Value) -> (u16, String) {
    cluster
        .post(at, "/faults/clock", &fault.to_string())
        .expect("an answer")
}

#[test]
fn the_measured_offsets_of_wrong_clocks_are_within_their_error_bounds() {
    let cluster = start_with_wrong_clocks();
    // The nodes may have to collect clock samples for up to a minute before their error bounds are as small as 200 µs.
    let minute = Duration::from_mins(1);
    wait_for("every bound is at most 200 µs", minute, || {
        let small = |at| number(&clock_status(&cluster, at)["error_bound_ms"]) <= 0.2;
        (0..3).all(small).then_some(())
    });
    for at in 0..3 {
        let clock = clock_status(&cluster, at);
        for peer in clock["peers"].as_array().expect("peers") {
            let (offset, bound) = (number(&peer["offset_ms"]), number(&peer["error_bound_ms"]));
            assert!(offset.abs() > 39.0 - bound, "the clock was not set wrong: {peer}");
            // Only Linux tells two nodes that they read the same clock.
            if cfg!(target_os = "linux") {
                assert!(
                    (offset - number(&peer["truth_ms"])).abs() <= bound + 0.001,
                    "{peer}"
                );
                assert!(number(&peer["truth_checked"]) > 1.0, "{peer}");
                assert_eq!(peer["truth_checked"], peer["truth_inside"], "{peer}");
            }
            assert_eq!(peer["state"], "good");
        }
        assert_eq!(clock["lamport_violations"], 0);
        assert_eq!(clock["falsetickers"], json!([]));
    }
}

fn last_record(conn: &mut Conn) -> Row {
    let lines = conn.history("t", 1);
    parse_row(lines.last().expect("a record"))
}

fn seconds_to_micros(seconds: &str) -> i64 {
    let (whole, fraction) = seconds.split_once('.').expect("a decimal point");
    assert_eq!(fraction.len(), 6, "{seconds}");
    whole.parse::<i64>().expect("seconds") * 1_000_000 + fraction.parse::<i64>().expect("microseconds")
}

#[test]
fn corrected_timestamps_of_different_nodes_can_be_compared() {
    let cluster = start_with_wrong_clocks();
    let mut conns: Vec<Conn> = (0..3).map(|at| cluster.conn(at)).collect();
    let mut before: Option<(Row, i64, Instant)> = None;
    for round in 0..12 {
        let at = round % 3;
        let asked = Instant::now();
        let answer = conns[at].ask(&format!("PUB t message {round}"));
        assert!(answer.starts_with("OK "), "{answer}");
        let record = last_record(&mut conns[at]);
        assert_eq!(record.text, format!("message {round}"));
        let bound_us = (number(&clock_status(&cluster, at)["error_bound_ms"]) * 1_000.0).ceil();
        #[allow(clippy::cast_possible_truncation, reason = "a few milliseconds")]
        let bound_us = bound_us as i64 + 2;
        if let Some((earlier, earlier_bound_us, earlier_asked)) = before {
            let elapsed_us = i64::try_from(earlier_asked.elapsed().as_micros()).expect("seconds");
            let apart_us = seconds_to_micros(&record.corrected_ts) - seconds_to_micros(&earlier.corrected_ts);
            let both_us = bound_us + earlier_bound_us;
            assert!(
                (-both_us..=elapsed_us + both_us).contains(&apart_us),
                "{apart_us} µs apart within {elapsed_us} µs, bounds {both_us} µs: {earlier:?} {record:?}"
            );
            let raw_us = seconds_to_micros(&record.ts) - seconds_to_micros(&earlier.ts);
            assert!(
                raw_us.abs_diff(apart_us) > 30_000,
                "the clocks of the two nodes must differ"
            );
            assert!(record.logical_time > earlier.logical_time);
        }
        before = Some((record, bound_us, asked));
    }
}

#[test]
fn all_nodes_report_a_clock_that_is_five_seconds_wrong() {
    let cluster = start_with_wrong_clocks();
    let (code, body) = inject_clock_fault(&cluster, 2, &json!({"skew_ms": 5_000}));
    assert_eq!(code, 200, "{body}");
    let reported = |at: usize| {
        let clock = clock_status(&cluster, at);
        let falsetickers = clock["falsetickers"].as_array().cloned().unwrap_or_default();
        falsetickers
            .iter()
            .any(|one| one["id"] == "n3" && number(&one["off_ms"]) > 4_500.0)
    };
    wait_for("all nodes report n3's clock", TIMEOUT, || {
        (0..3).all(reported).then_some(())
    });
    // The clocks of n1 and n2 agree and form a majority. So all nodes are synchronised to cluster time, even n3, whose
    // own clock is wrong.
    assert!((0..3).all(|at| is_synchronised(&clock_status(&cluster, at))));
    let answer = cluster.conn(2).ask("PUB t taken under a wrong clock");
    assert!(answer.starts_with("OK "), "{answer}");
    assert!(number(&clock_status(&cluster, 2)["clock_steps"]) >= 1.0);
    inject_clock_fault(&cluster, 2, &json!({"skew_ms": 0, "drift_ppm": 0}));
    wait_for("no node reports n3's clock", TIMEOUT, || {
        (!(0..3).any(reported)).then_some(())
    });
}

#[test]
fn after_a_majority_of_clocks_was_set_back_all_nodes_stamp_records_with_the_corrected_time() {
    const HOUR_US: i64 = 3_600_000_000;
    let hour_ahead: &[&str] = &["--clock-skew-ms", "3600000", "--allow-faults"];
    let cluster = start_with(&[hour_ahead; 3]);
    let publish = |at: usize| {
        let mut conn = cluster.conn(at);
        let answer = conn.ask(&format!("PUB t from n{}", at + 1));
        assert!(answer.starts_with("OK "), "{answer}");
        last_record(&mut conn)
    };
    let before = publish(2);
    let corrected = Instant::now();
    for at in [0, 1] {
        let (code, body) = inject_clock_fault(&cluster, at, &json!({"skew_ms": 0}));
        assert_eq!(code, 200, "{body}");
    }
    wait_for("cluster time was set on all nodes", TIMEOUT, || {
        let is_set = |at| {
            let clock = clock_status(&cluster, at);
            is_synchronised(&clock) && clock["cluster_steps"] == 1
        };
        (0..3).all(is_set).then_some(())
    });
    println!("cluster time was right after {:?}", corrected.elapsed());
    // The clock of n3 is still an hour ahead.
    let after: Vec<Row> = (0..3).map(publish).collect();
    let elapsed_us = i64::try_from(corrected.elapsed().as_micros()).expect("seconds");
    for record in &after {
        let back_us =
            seconds_to_micros(&before.corrected_ts) + elapsed_us - seconds_to_micros(&record.corrected_ts);
        assert!((back_us - HOUR_US).abs() < 1_000_000, "{before:?} {record:?}");
        assert!(record.logical_time > before.logical_time);
    }
    assert!(seconds_to_micros(&after[2].ts) - seconds_to_micros(&after[0].ts) > HOUR_US / 2);
    let mut conn = cluster.conn(2);
    conn.send(format!("READ t --since {}\n", after[0].corrected_ts));
    for record in &after {
        // Skip other records. The record from before the clock step has a timestamp that is an hour in the future, so
        // `--since` can match it too and return it first.
        let text = format!("\"text\":\"{}\"", record.text);
        let line = conn.skip_while(|line| line.starts_with("RECORD ") && !line.contains(&text));
        assert!(line.contains(&text), "{line}");
    }
}

#[test]
fn a_node_without_peers_reports_that_it_is_not_synchronised() {
    let mut cluster = start_with_wrong_clocks();
    let suspects_all_peers = |cluster: &Cluster, at_least: f64| {
        let status = cluster.status(2)?;
        let mut peers = status["peers"].as_array()?.iter();
        peers
            .all(|peer| number(&peer["suspicion"]) >= at_least)
            .then_some(())
    };
    // The failure detector needs several answers from a peer before it reports a suspicion.
    wait_for("n3 knows how often its peers answer", TIMEOUT, || {
        suspects_all_peers(&cluster, 0.0)
    });
    cluster.kill(0);
    cluster.kill(1);
    let clock = wait_for("n3 reports that it hears only its own clock", TIMEOUT, || {
        Some(clock_status(&cluster, 2)).filter(|clock| clock["reason"] == "hears 1 of 3 clocks")
    });
    assert_eq!(clock["state"], "unsynchronised");
    assert_eq!(
        (&clock["offset_ms"], &clock["error_bound_ms"]),
        (&Value::Null, &Value::Null)
    );
    wait_for("n3 suspects that its peers have failed", TIMEOUT, || {
        suspects_all_peers(&cluster, 8.0)
    });
    cluster.start_node(0);
    wait_for("a majority is synchronised again", TIMEOUT, || {
        is_synchronised(&self::clock_status(&cluster, 2)).then_some(())
    });
}

#[test]
fn the_tcp_time_protocol_is_answered() {
    let cluster = start_with_wrong_clocks();
    let mut conn = Conn::connect_to_port(cluster.port(0) + 200);
    for _ in 0..2 {
        let answer = conn.ask("TIME_SYNC 1729459200.25");
        let words: Vec<&str> = answer.split(' ').collect();
        let ["TIME_SYNC_RESPONSE", "1729459200.25", t2, t3] = words[..] else {
            panic!("{answer}");
        };
        assert!(
            seconds_to_micros(t2) <= seconds_to_micros(t3) && seconds_to_micros(t2) > 1_577_836_800_000_000,
            "{answer}"
        );
    }
    conn.check_answer("TIME_SYNC", "ERR usage: TIME_SYNC <unix seconds>");
    conn.check_answer("PING", "ERR unknown");
    let mut page = Conn::connect_to_port(cluster.port(0) + 200);
    page.send("GET / HTTP/1.1\r\n\r\n");
    page.expect_end();
    let mut endless = Conn::connect_to_port(cluster.port(0) + 200);
    endless.send("TIME_SYNC ".repeat(200));
    endless.expect_end();
}

#[test]
fn invalid_datagrams_on_the_time_port_are_ignored() {
    let cluster = start_with_wrong_clocks();
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket
        .connect(("127.0.0.1", cluster.port(0) + 200))
        .expect("an address");
    let wait_at_most = |time| socket.set_read_timeout(Some(time)).expect("a timeout");
    let silence = Duration::from_millis(300);
    wait_at_most(silence);
    for len in [0_usize, 1, 99, 100, 101, 1_400, 60_000] {
        for fill in [0, 0x57, 0xff] {
            // Ignore the result. A UDP send can report an error that was caused by an earlier datagram.
            let _ = socket.send(&vec![fill; len]);
        }
    }
    let mut answer = [0; 200];
    assert!(
        socket.recv(&mut answer).is_err(),
        "the node answered an invalid datagram"
    );
    let request = [&b"WBTP\x01\0\0\0"[..], &[0; 92]].concat();
    wait_at_most(TIMEOUT);
    socket
        .send(&request)
        .expect("a request of a node without a cluster");
    assert_eq!(
        socket.recv(&mut answer).expect("an answer"),
        request.len(),
        "the answer must not be longer than the request"
    );
    let foreign = [&b"WBTP\x01\0\0\0"[..], &[7; 16], &[0; 76]].concat();
    wait_at_most(silence);
    socket.send(&foreign).expect("a request of another cluster");
    assert!(
        socket.recv(&mut answer).is_err(),
        "the node answered a request of another cluster"
    );
    assert!(is_synchronised(&clock_status(&cluster, 0)));
}
