//! Tests `CONNECTION` and `REVOKE`. A command on a revoked connection simulates an old request that a frozen node
//! executes late.

use bytes::BytesMut;
use wiber_net::admin;
use wiber_protocol::{
    import::{Request, Step},
    put,
    revocation::{HEADER_CONNECTION, HEADER_REVOKE, REVOKED_REASON},
};

use super::start_single_node;
use crate::support::{cluster::Cluster, conn::Conn, rows::parse_record};

const CONNECTION_NAME: &str = "00000000000000a1";

fn named_connection(cluster: &Cluster, at: usize, name: &str) -> Conn {
    let mut conn = cluster.conn(at);
    conn.check_answer(&format!("CONNECTION {name}"), "OK named true");
    conn
}

#[test]
fn no_change_of_a_revoked_connection_takes_effect() {
    let cluster = Cluster::start(3);
    let (leader, follower) = (cluster.wait_for_leader(), cluster.follower());
    for command in [
        "QUEUE q --lanes 1",
        "PUBLISH q 1 --key dead\nx",
        "PUBLISH q 1 --key running\nx",
        "PUBLISH q 1 --key waiting\nx",
        "PUBLISH q 1 --id later --delay 3600000\nx",
        "SCHEDULE s --topic q --every 3600000",
    ] {
        cluster.await_answer(leader, command, "OK ");
    }
    let mut other = cluster.conn(leader);
    let [dead, running] = [(); 2].map(|()| {
        let job = parse_record(&other.ask("PULL q workers --wait 10000"));
        other.expect("OK pulled 1");
        job["receipt"].as_str().expect("a receipt").to_owned()
    });
    other.check_answer(&format!("REJECT q workers --receipt {dead}"), "OK rejected 1");
    let before = other.ask("JOBS q workers");

    let lost = [(leader, CONNECTION_NAME), (follower, "00000000000000a2")]
        .map(|(at, name)| named_connection(&cluster, at, name));
    other.check_answer(
        &format!("REVOKE {CONNECTION_NAME} 00000000000000a2"),
        "OK revoked true",
    );
    let refusal = format!("ERR unavailable {REVOKED_REASON}");
    for mut conn in lost {
        assert!(conn.can_read_strongly("q"), "a revoked connection still reads");
        for command in [
            "PUB q x",
            "PUBLISH new 1 --id m\nx",
            "TOPIC q --purge",
            "TOPIC q --delete",
            "CANCEL q later",
            "QUEUE q --max-deliveries 3",
            "GROUP q workers --set --backoff 5",
            "GROUP q workers --seek 9",
            "GROUP q workers --since 1",
            "GROUP q workers --delete",
            "SUBSCRIBE q --group new",
            "PULL q workers",
            "ACK q workers 2",
            &format!("NACK q workers --receipt {running}"),
            "PAUSE q workers",
            "LANE q workers --lane waiting --paused yes",
            "CANCEL q workers --key waiting",
            "RUN q workers --all",
            "DISMISS q workers",
            "REDRIVE q workers --all",
            "SCHEDULE s --topic q --every 1000",
            "SCHEDULE s --delete",
        ] {
            assert_eq!(conn.ask(command), refusal, "{command}");
        }
        for head in ["BATCH 2", &format!("BATCH 2 --ack q workers --receipt {running}")] {
            conn.check_answer(&format!("{head}\nPUBLISH q 1\nx\nPUBLISH q 1\ny"), "OK batch 2");
            assert_eq!([conn.line(), conn.line()], [refusal.as_str(); 2], "{head}");
        }
    }
    let states = |jobs: &str| {
        jobs.split("\"state\":")
            .skip(1)
            .map(|rest| rest[..6].to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(states(&before).len(), 3);
    assert_eq!(states(&other.ask("JOBS q workers")), states(&before));
    named_connection(&cluster, follower, "00000000000000a3")
        .check_answer("PAUSE q workers", "OK paused true");
}

#[test]
fn a_revocation_outlives_a_restart() {
    let mut cluster = start_single_node();
    cluster.publish_until_acknowledged("t", "1");
    cluster.await_answer(0, &format!("REVOKE {CONNECTION_NAME}"), "OK revoked true");
    cluster.kill_all();
    cluster.start();
    cluster.publish_until_acknowledged("t", "2");
    let mut conn = named_connection(&cluster, 0, CONNECTION_NAME);
    conn.check_answer("CONNECTION 00000000000000a2", "OK named false");
    conn.check_answer("PUB t x", &format!("ERR unavailable {REVOKED_REASON}"));
    for wrong in [
        "CONNECTION a1",
        "CONNECTION 0000000000000000",
        "REVOKE",
        "REVOKE +0000000000000a1",
    ] {
        assert!(conn.ask(wrong).starts_with("ERR usage: "), "{wrong}");
    }
}

#[test]
fn a_step_of_an_import_is_refused_once_its_repetition_has_revoked_it() {
    let cluster = start_single_node();
    cluster.publish_until_acknowledged("t", "1");
    let send = |step, header, value: &str| {
        let (stream, mut body) = ("S".to_owned(), BytesMut::new());
        let created_us = 1;
        put!(
            &mut body,
            Request {
                stream,
                created_us,
                step
            }
        );
        let mut request = admin::post_bytes("/import", body.freeze());
        request
            .headers_mut()
            .insert(header, value.try_into().expect("a header"));
        cluster.ask_admin(0, request).expect("an answer")
    };
    let config = r#"{"name":"S","subjects":["s"]}"#.to_owned();
    let (code, text) = send(Step::Begin { config }, HEADER_REVOKE, CONNECTION_NAME);
    assert_eq!(code, 200, "{text}");
    let (code, text) = send(Step::Discard, HEADER_CONNECTION, &format!("{CONNECTION_NAME} 0"));
    assert!(code == 503 && text.contains(REVOKED_REASON), "{code} {text}");
    assert_eq!(send(Step::Discard, HEADER_CONNECTION, CONNECTION_NAME).0, 400);
    assert!(cluster.conn(0).ask("TOPICS S").starts_with("TOPIC "));
}
