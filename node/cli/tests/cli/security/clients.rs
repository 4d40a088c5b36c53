//! Tests how the commands, the library and the gateway log in to a cluster that has user accounts.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use wiber_client::{Client, ConnectError, Connector, GroupOptions, Publish, PublishError, RecordDetails};
use wiber_testkit::PortBlock;

use super::TRUST_LOOPBACK;
use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, node_binary, wait_for};

#[test]
fn every_command_works_with_a_password_and_says_why_it_fails_without() {
    let cluster = Cluster::start_secure(3, "");
    std::fs::write(cluster.path("lines"), "a\nb\n").unwrap();
    cluster.ok("pub orders.eu hello --user shop");
    for line in [
        "history orders.eu",
        "sub orders.* --from-start --count 1",
        "sub orders.eu --group g --from-start --count 1",
    ] {
        assert!(cluster.ok(&format!("{line} --user billing")).contains("hello"));
    }
    let backup = format!("backup {}", cluster.path("backup").display());
    for line in [
        "status",
        "members",
        "topics",
        "groups",
        "bench --count 50 --size 100000",
        &backup,
    ] {
        cluster.ok(&format!("{line} --user admin"));
    }
    for line in [
        "pub wages x",
        "pub wages --file lines",
        "history wages",
        "sub wages",
        "sub wages --group g",
        "request wages x",
        "status",
        "clock",
        "members",
        "members remove n3",
        "backup other",
        "bench",
    ] {
        cluster.expect_failure(line, 1, "unauthorized: this node requires a user");
        cluster.expect_failure(
            &format!("{line} --user admin --password-file certs/user-shop.password"),
            1,
            "unauthorized: wrong",
        );
        cluster.expect_failure(&format!("{line} --user shop"), 1, "forbidden: the user shop");
    }
    cluster.expect_failure("topics --user nobody", 2, "needs a password");
    cluster.expect_failure("topics --user shop:secret", 2, "the user shop needs a password");
    cluster.expect_failure("topics --tls-ca lines", 2, "expected a certificate");
}

#[tokio::test]
async fn the_library_sends_large_requests_and_does_not_retry_a_denial() {
    let cluster = Cluster::start_secure(1, "");
    let connect = |connector| Client::connect_secure(cluster.address(0).to_string(), connector);
    let as_user = |user| connect(cluster.anonymous_connector().login(cluster.credentials(user)));
    let (shop, admin) = (as_user("shop").await.unwrap(), as_user("admin").await.unwrap());
    let options = GroupOptions::new().start(wiber_client::SubscribeStart::Beginning);
    let echo = async |request: RecordDetails| Some(request.text);
    tokio::spawn(async move { admin.serve("orders.eu", "echo", options, echo).await });
    let reply = shop
        .request("orders.eu", "x".repeat(1 << 20), TIMEOUT)
        .await
        .unwrap();
    assert!(reply.topic.starts_with("_inbox.shop.") && reply.text.len() == 1 << 20);
    assert!(matches!(
        shop.send(&Publish::new("wages", "x")).await,
        Err(PublishError::Rejected(_))
    ));
    let error = connect(Connector::default()).await.unwrap_err();
    assert!(
        matches!(&error, ConnectError::Denied(text) if text.contains("requires TLS")),
        "{error}"
    );
}

#[test]
fn idle_strangers_do_not_lock_users_out() {
    let mut cluster = Cluster::configure(1);
    cluster.enable_tls_and_users("");
    cluster.limit_open_files(256);
    cluster.start_node(0);
    cluster.wait_until_ready();
    let mut idle = Vec::new();
    // Open more idle connections than the admin port's limit of 16.
    for _ in 0..40 {
        idle.push(TcpStream::connect(("127.0.0.1", cluster.port(0) + 100)).unwrap());
        assert_eq!(cluster.get(0, "/healthz").unwrap().0, 200);
    }
    cluster.ok("members --user metrics");
}

#[test]
fn rights_hold_with_gateway_as_a_user_of_the_nodes() {
    let mut cluster = Cluster::configure(1);
    cluster.enable_tls_and_users("");
    cluster.edit_config(
        "monitor: true",
        "monitor: true, publish: [lobby, mails], manage: [mails]",
    );
    cluster.start_node(0);
    cluster.wait_until_ready();
    let ports = PortBlock::claim();
    let port = ports.ports().next().unwrap();
    let mut gateway = Command::new(node_binary().with_file_name("wiber-gateway"));
    gateway.current_dir(cluster.path("")).args([
        "--config",
        "cluster.yaml",
        "--data-root",
        "data",
        "--bind",
        "127.0.0.1",
        "--port",
        &port.to_string(),
    ]);
    assert_eq!(Process::spawn(&mut gateway).wait().code(), Some(2));
    let expect_with = |headers: &str, request: &str, body: &str, expected: &str| {
        let head = "HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json";
        wait_for(expected, TIMEOUT, || {
            let (mut stream, mut answer) = (TcpStream::connect(("127.0.0.1", port)).ok()?, String::new());
            write!(
                stream,
                "{request} {head}{headers}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
            .ok()?;
            stream.read_to_string(&mut answer).ok()?;
            answer.contains(expected).then_some(())
        });
    };
    let mut refused = Process::spawn(gateway.env("WIBER_USER", "shop"));
    expect_with("", "GET /api/cluster", "", "401 Unauthorized");
    let operator = format!(
        "\r\nauthorization: Bearer {}",
        cluster.text_of("data/operate.token").trim()
    );
    let expect = |request: &str, body: &str, expected: &str| expect_with(&operator, request, body, expected);
    expect("GET /", "", "The nodes refuse the gateway");
    refused.kill();
    refused.wait();
    let _gateway = Process::spawn(gateway.env("WIBER_USER", "metrics"));
    expect("GET /api/cluster", "", r#""role":"leader""#);
    expect("POST /dm/lobby", r#"{"message":"x"}"#, "OK published");
    expect("POST /dm/wages", r#"{"message":"x"}"#, "403 Forbidden");
    expect("GET /api/topics/wages/records", "", "403 Forbidden");

    let publisher = format!(
        "\r\nauthorization: Bearer {}",
        cluster.text_of("data/publish.token").trim()
    );
    expect("PUT /api/queues/mails", "{}", "HTTP/1.1 20");
    for (user, status) in [("metrics", "200 OK"), ("admin", "403 Forbidden")] {
        cluster.stdout_of(&[
            "jobs", "add", "mails", "x", "--delay", "1h", "--id", user, "--unique", user, "--user", user,
        ]);
        let job = format!(r#"{{"id":"new","unique":"{user}","on_duplicate":"replace"}}"#);
        if user == "admin" {
            expect_with(&publisher, "POST /api/queues/mails/jobs", &job, status);
        }
        expect_with(
            &publisher,
            &format!("DELETE /api/topics/mails/delayed/{user}"),
            "",
            status,
        );
    }
    expect("DELETE /api/topics/mails/delayed/admin", "", "200 OK");
}

/// A shell script that runs in its own namespaces, so that the node ends with the script.
const TWO_ADDRESSES_SCRIPT: &str = r#"
    set -e
    ip link set lo up
    ip address add 10.61.0.1/32 dev lo
    "$0-node" --id n1 --config cluster.yaml >node.log 2>&1 &
    "$0" pub t x --timeout 30s --addr "127.0.0.1:$1"
    export WIBER_ADDR="10.61.0.1:$1"
    "$0" pub t x && exit 1
    export WIBER_USER=admin WIBER_PASSWORD="$(cat certs/user-admin.password)"
    "$0" pub t x && exit 1
    WIBER_TLS_CA=certs/ca.pem "$0" pub t x
"#;

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--kill-child"]);
    command
}

fn has_namespaces() -> bool {
    let works = unshare()
        .args(["ip", "link"])
        .output()
        .is_ok_and(|output| output.status.success());
    if !works {
        assert_ne!(
            std::env::var("CI").as_deref(),
            Ok("true"),
            "this test needs root and iproute2"
        );
        eprintln!("skipped: this test needs root and iproute2");
    }
    works
}

/// The test reruns itself in its own network namespace, to get two addresses that are not loopback addresses. The node
/// has the first one, so it treats a client from that address as local.
#[tokio::test]
async fn off_loopback_the_library_gives_its_password_only_to_a_node_with_users_and_without_tls() {
    const HOSTS: [&str; 2] = ["10.61.0.1", "10.61.0.2"];
    if std::env::var_os("WIBER_TEST_NETWORK").is_none() {
        let script = r#"ip link set lo up; for host in $WIBER_TEST_NETWORK; do ip address add $host/32 dev lo; done; "$@""#;
        let mut again = unshare();
        again
            .args(["--mount-proc", "sh", "-ec", script, "sh"])
            .env("WIBER_TEST_NETWORK", HOSTS.join(" "));
        again
            .arg(std::env::current_exe().unwrap())
            .arg("off_loopback_the_library");
        return assert!(!has_namespaces() || again.status().unwrap().success());
    }
    let mut cluster = Cluster::configure(1);
    cluster.edit_config("host: 127.0.0.1", "host: 10.61.0.1, listen: 0.0.0.0");
    cluster.enable_tls_and_users("");
    let (connector, port) = (
        Connector::default().login(cluster.credentials("shop")),
        cluster.port(0),
    );
    let publish = async |host: &str| {
        let connected = Client::connect_secure(format!("{host}:{port}"), connector.clone()).await;
        match connected {
            Ok(client) => format!("{:?}", client.publish("wages", "x", None, TIMEOUT).await),
            Err(error) => error.to_string(),
        }
    };
    let mut before = "tls: { dir: certs }";
    for (keys, expected) in [
        (before, "not sent without TLS"),
        // Here the client does not log in, and so has all rights.
        ("tls: { dir: certs, optional: true }", "Ok("),
        ("insecure: true", "the user shop lacks the right"),
    ] {
        cluster.kill_all();
        cluster.edit_config(std::mem::replace(&mut before, keys), keys);
        cluster.start_node(0);
        cluster.wait_until_ready();
        for host in HOSTS {
            let answer = publish(host).await;
            assert!(answer.contains(expected), "{keys}, {host}: {answer}");
        }
    }
    let line = format!(
        "pub orders.eu x --addr {}:{port} --user shop --password-file certs/user-shop.password",
        HOSTS[1]
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
    let output = command
        .args(line.split(' '))
        .current_dir(cluster.path(""))
        .output();
    assert!(
        code_and_output(&output.unwrap())
            .2
            .contains("not sent without TLS")
    );
}

#[test]
fn no_error_of_the_command_shows_a_password() {
    for line in [
        "status --addr wiber://shop:s3cret@box:1",
        "status --addr shop:s3cret,1@box:1",
        "status wiber://shop:s3cret@box:1",
        "restore s3://key:s3cret/1@bucket/x --id n1",
        "import --help",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
        let output = command.args(line.split(' ')).env("NATS_CREDS", "s3cret").output();
        let (_, stdout, stderr) = code_and_output(&output.unwrap());
        let text = stdout + &stderr;
        assert!(!text.is_empty() && !text.contains("s3cret"), "{line}: {text}");
    }
}

#[test]
fn only_a_loopback_address_is_trusted() {
    if !has_namespaces() {
        return;
    }
    let cluster = Cluster::configure(1);
    cluster.edit_config("host: 127.0.0.1", "host: 10.61.0.1, listen: 0.0.0.0");
    cluster.enable_tls_and_users(TRUST_LOOPBACK);
    let script = [
        "sh",
        "-c",
        TWO_ADDRESSES_SCRIPT,
        env!("CARGO_BIN_EXE_wiber"),
        &cluster.port(0).to_string(),
    ];
    let (code, _, errors) = code_and_output(
        &unshare()
            .args(script)
            .current_dir(cluster.path(""))
            .output()
            .unwrap(),
    );
    assert_eq!(code, Some(0), "{errors}");
    assert!(
        errors.contains("requires TLS") && errors.contains("not sent without TLS"),
        "{errors}"
    );
}

/// The admin port must close a silent connection even if it comes from the node's own machine. Otherwise silent callers
/// would occupy the port's connections forever.
#[test]
fn a_silent_trusted_caller_times_out_at_the_admin_port_and_may_idle_at_the_client_port() {
    let cluster = Cluster::start_secure(1, TRUST_LOOPBACK);
    let [mut client, mut admin] = [0, 100].map(|step| {
        let stream = TcpStream::connect(("127.0.0.1", cluster.port(0) + step)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    });
    assert_eq!(admin.read(&mut [0]).expect("the node closes the connection"), 0);
    let mut answer = [0; 5];
    client.write_all(b"PING\n").unwrap();
    client.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"PONG\n");
}
