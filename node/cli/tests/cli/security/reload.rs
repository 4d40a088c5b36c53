//! Tests changes of users, limits and certificates while a node runs.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use super::{Cluster, TIMEOUT, TRUST_LOOPBACK, wait_for};

/// A connection to the line port and one to the NATS port.
struct Session([BufReader<TcpStream>; 2]);

impl Session {
    /// Logs in on both ports with the password from `certs/user-<file>.password`. `file` is the user's name, optionally
    /// followed by `.next`.
    fn open(cluster: &Cluster, file: &str) -> Self {
        let (user, password) = (
            file.trim_end_matches(".next"),
            cluster.text_of(&format!("certs/user-{file}.password")),
        );
        let connect = serde_json::json!({"user": user, "pass": password.trim()});
        let logins = [
            (cluster.address(0), format!("AUTH {user} {password}")),
            (cluster.nats_address(0), format!("CONNECT {connect}\r\n")),
        ];
        Self(logins.map(|(address, login)| {
            let mut socket = TcpStream::connect(address).expect("a port");
            socket
                .set_read_timeout(Some(TIMEOUT))
                .and_then(|()| socket.write_all(login.as_bytes()))
                .expect("a login");
            BufReader::new(socket)
        }))
    }

    /// Returns how many of the connections answer.
    fn answering_count(&mut self) -> usize {
        let answers = |socket: &mut BufReader<TcpStream>| {
            socket.get_mut().write_all(b"PING\r\n").is_ok()
                && socket
                    .lines()
                    .map_while(Result::ok)
                    .any(|line| line.contains("PONG"))
        };
        self.0.iter_mut().map(answers).map(usize::from).sum()
    }
}

fn start() -> Cluster {
    let mut cluster = Cluster::configure(1);
    cluster.open_nats_ports();
    cluster.enable_tls_and_users(TRUST_LOOPBACK);
    cluster.start_node(0);
    cluster.wait_until_ready();
    cluster
}

#[test]
fn only_the_connections_of_changed_logins_end() {
    let cluster = start();
    let line = cluster.ok("certs --user shop --renew");
    let (old, new) = (
        cluster.credentials("shop").password_hash(),
        line.split_whitespace().nth(1).unwrap(),
    );
    let both = format!("{old}, next_password_hash: {new}");
    let mut sessions: Vec<_> = ["shop", "billing", "metrics", "admin"]
        .map(|user| Session::open(&cluster, user))
        .into();
    cluster.edit_config(&old, &both);
    assert_eq!(cluster.ok("reload"), "n1: reloaded\n");
    sessions.push(Session::open(&cluster, "shop.next"));
    let mut answers = || {
        sessions
            .iter_mut()
            .map(Session::answering_count)
            .collect::<Vec<_>>()
    };
    assert_eq!(answers(), [2; 5]);
    cluster.edit_config(&both, new);
    cluster.edit_config("  - { name: billing", "#");
    cluster.edit_config("monitor: true", "monitor: false");
    wait_for("the node reads the file by itself", TIMEOUT, || {
        (answers() == [0, 0, 0, 2, 2]).then_some(())
    });
    assert_eq!(Session::open(&cluster, "shop").answering_count(), 0);
}

#[test]
fn a_wrong_file_changes_nothing_and_is_reported() {
    let cluster = start();
    let (mut session, config) = (Session::open(&cluster, "shop"), cluster.text_of("cluster.yaml"));
    let metric = |line: &str| wait_for(line, TIMEOUT, || cluster.get(0, "/metrics")?.1.find(line));
    for (file, text, reason) in [
        ("cluster.yaml", "nodes: [", "cluster.yaml:"),
        (
            "cluster.yaml",
            &config.replace("dir: certs", "dir: certs, optional: true"),
            "`tls.optional` on",
        ),
        (
            "cluster.yaml",
            config.split("users:").next().unwrap(),
            "has no `users`",
        ),
        (
            "cluster.yaml",
            config.split("tls:").next().unwrap(),
            "restart the node",
        ),
        (
            "certs/node-n1.key",
            &cluster.text_of("certs/ca.key"),
            "does not belong",
        ),
    ] {
        let right = cluster.text_of(file);
        fs::write(cluster.path(file), text).unwrap();
        let (code, answer) = cluster.post(0, "/reload", "{}").unwrap();
        assert!(code == 409 && answer.contains(reason), "{answer}");
        assert!(
            cluster.status(0).unwrap()["warnings"]
                .to_string()
                .contains(reason)
        );
        metric("\nwiber_reload_failed 1");
        assert_eq!(session.answering_count(), 2);
        fs::write(cluster.path(file), right).unwrap();
        metric("\nwiber_reload_failed 0");
    }
}

#[test]
fn limits_and_certificates_change_at_once() {
    let cluster = start();
    cluster.append_config(
        "limits: { max_message: 4B, max_topics: 7 }\nretention: { max_age: 24h }\nnetwork: wan\n",
    );
    cluster.ok("certs --renew --days 3");
    assert!(cluster.ok("reload").ends_with("wait for a restart: network\n"));
    assert_eq!(
        ["four", "fives"].map(|text| cluster.run(&["pub", "t", text]).0),
        [Some(0), Some(1)]
    );
    let status = cluster.ok("status");
    assert!(status.contains("expires within 3 days"), "{status}");
    assert!(
        status.contains("\nretention: max_age 1d\nlimits: max_message 4B, "),
        "{status}"
    );
    wait_for("the new limit", TIMEOUT, || {
        (cluster.status(0)?["limits"]["topics"]["max"] == 7).then_some(())
    });
}
