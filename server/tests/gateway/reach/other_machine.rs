//! Uses the gateway from another machine. Both machines are network namespaces, joined by a virtual cable. The network
//! of the real machine is not changed.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use wiber_testkit::{Process, TIMEOUT, wait_for};

use super::{bearer, is_command_available, output_of, token};
use crate::home::TestGateway;

/// A process that keeps a network namespace alive.
struct Machine(Process);

impl Machine {
    fn new() -> Self {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && echo ready && exec cat"]);
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        assert_eq!(first_line(&mut process), "ready");
        Self(process)
    }

    fn namespace_command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--target", &self.0.child.id().to_string()])
            .stdout(Stdio::piped());
        command
    }

    fn ip(&self, arguments: &str) {
        output_of(self.namespace_command().arg("ip").args(arguments.split(' ')));
    }

    /// Returns a `curl` command that prints the head and the body of the gateway's answer.
    fn curl(&self, path: &str, headers: &[&str]) -> Command {
        let mut command = self.namespace_command();
        command.args("curl -sSiN --max-time 30 --noproxy * --resolve gateway.test:8080:10.0.0.1".split(' '));
        command.args(headers.iter().flat_map(|header| ["-H", header]));
        command.arg(format!("http://gateway.test:8080{path}"));
        command
    }

    fn status(&self, path: &str, headers: &[&str]) -> u16 {
        let line = first_line(&mut Process::spawn(
            self.curl(path, headers).stderr(Stdio::null()),
        ));
        line.split(' ').nth(1).unwrap().parse().unwrap()
    }
}

fn first_line(process: &mut Process) -> String {
    BufReader::new(process.child.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap()
}

#[test]
fn another_machine_uses_page_rest_and_sockets_with_a_token_and_nothing_without() {
    if !is_command_available("unshare --net ip link add type veth && curl --version") {
        return;
    }
    let (server, client) = (Machine::new(), Machine::new());
    server.ip(&format!(
        "link add cable type veth peer name cable netns {}",
        client.0.child.id()
    ));
    for (machine, address) in [(&server, "10.0.0.1"), (&client, "10.0.0.2")] {
        machine.ip(&format!("address add {address}/24 dev cable"));
        machine.ip("link set cable up");
    }
    let mut home = TestGateway::without_gateway(1);
    home.use_real_nodes();
    let (gateway, mut command) = (home.command(), server.namespace_command());
    command
        .arg(gateway.get_program())
        .args(gateway.get_args())
        .stderr(home.log_file());
    command
        .args(["--port", "8080", "--data-root"])
        .arg(home.path("data"));
    home.launch(command);

    let login = output_of(&mut client.curl(&format!("/?token={}", token(&home, "publish")), &[]));
    let cookie = login
        .lines()
        .find_map(|line| line.strip_prefix("set-")?.split(';').next())
        .unwrap();
    let bearer = format!("authorization: {}", bearer(&home, "operate"));
    let origin = "origin: http://gateway.test:8080";
    output_of(client.curl("/cluster/start", &[&bearer]).args(["-X", "POST"]));
    wait_for("the message is stored", TIMEOUT, || {
        let answer = output_of(
            client
                .curl("/api/topics/t/records", &[cookie, origin])
                .args(["-d", "from afar"]),
        );
        answer.starts_with("HTTP/1.1 20").then_some(())
    });
    output_of(
        client
            .curl("/api/topics/t/records", &[])
            .args(["-d", "from a stranger"]),
    );
    let page = output_of(&mut client.curl("/dm/t", &[cookie]));
    assert!(
        page.contains("from afar") && !page.contains("from a stranger"),
        "{page}"
    );

    let socket = [
        "connection: upgrade",
        "upgrade: websocket",
        "sec-websocket-version: 13",
        "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
    ];
    for (path, headers, success) in [
        ("/", &[][..], 200),
        ("/api/topics/t/records", &[], 200),
        ("/live/records/t", &socket, 101),
    ] {
        let status = |more: &[&str]| client.status(path, &[headers, more].concat());
        assert_eq!(
            (status(&[&bearer]), status(&[cookie, origin])),
            (success, success),
            "{path}"
        );
        assert_eq!((status(&[]), status(&["host: localhost"])), (401, 401), "{path}");
    }

    // A load balancer keeps only the connections that the gateway keeps, too.
    let is_closing =
        |headers: &[&str]| output_of(&mut client.curl("/api/cluster", headers)).contains("connection: close");
    assert_eq!([is_closing(&[]), is_closing(&[&bearer])], [true, false]);

    // A client without a token opens more connections than the gateway's limit allows.
    let script = "for _ in {1..600}; do exec {socket}<>/dev/tcp/10.0.0.1/8080; done; echo open; exec cat";
    let mut stranger = Process::spawn(
        client
            .namespace_command()
            .args(["bash", "-c", script])
            .stdin(Stdio::piped()),
    );
    assert_eq!(first_line(&mut stranger), "open");
    // Retry, because the gateway can still be closing the stranger's surplus connections. Wait for less time than the
    // idle timeout. Otherwise the test could pass merely because the stranger's connections timed out.
    wait_for("a free connection", Duration::from_secs(8), || {
        (client.status("/api/cluster", &[&bearer]) == 200).then_some(())
    });
}
