//! `wiber up` and `wiber-gateway --start-nodes`, with real nodes.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use wiber_testkit::PortBlock;

use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, node_binary, wait_for};

const WIBER: &str = env!("CARGO_BIN_EXE_wiber");

/// A new user with an empty home folder.
struct User(tempfile::TempDir);

impl User {
    fn new() -> Self {
        // Under `nohup`, SIGHUP is ignored, and child processes would inherit that setting. Install a handler, so that
        // they react to SIGHUP normally.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let handler = runtime
            .expect("a runtime")
            .block_on(async { signal(SignalKind::hangup()) });
        drop(handler.expect("a signal handler"));
        Self(tempfile::tempdir().expect("a folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, folder: &str, words: &[&str]) -> Command {
        fs::create_dir_all(self.path(folder)).expect("a folder");
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .current_dir(self.path(folder))
            .env_clear();
        command.envs(std::env::vars_os().filter(|(name, _)| name == wiber_panics::FILE_VARIABLE));
        command.env("HOME", self.0.path()).env("GATEWAY_PORT", "0");
        command
    }

    /// Runs `wiber`, and checks its exit code and a part of its output.
    #[track_caller]
    fn check(&self, folder: &str, words: &[&str], code: i32, part: &str) {
        let output = self
            .command(folder, &[WIBER])
            .args(words)
            .output()
            .expect("it runs");
        let (found, out, errors) = code_and_output(&output);
        let text = out + &errors;
        assert!(found == Some(code) && text.contains(part), "{found:?}: {text}");
    }

    /// Starts a command and waits for its nodes. Returns its output so far.
    fn start(&self, command: &mut Command) -> (Process, String) {
        let out = tempfile::NamedTempFile::new_in(&self.0).expect("a file");
        let process = Process::spawn(command.stdout(File::create(&out).expect("a file")));
        let is_ready = || {
            fs::read_to_string(&out)
                .ok()
                .filter(|text| text.contains("Nodes: "))
        };
        (process, wait_for("the nodes run", TIMEOUT, is_ready))
    }
}

fn is_listening(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

#[test]
fn an_empty_folder_becomes_a_cluster_that_is_found_and_keeps_its_data() {
    let (user, ports) = (User::new(), PortBlock::claim());
    let browser = user.path("browser");
    fs::write(&browser, "#!/bin/sh\necho \"$1\" > \"$HOME/opened\"\n").unwrap();
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = user.command("my demo", &[WIBER, "up", "--node-port", &ports.first.to_string()]);
    let (mut up, greeting) = user.start(command.env("BROWSER", browser));
    let opened = || {
        fs::read_to_string(user.path("opened"))
            .ok()
            .filter(|url| url.ends_with('\n'))
    };
    let url = wait_for("the browser opens", TIMEOUT, opened);
    assert!(greeting.starts_with(&format!("Wiber: {url}")), "{greeting}");
    assert_eq!(ports.ports().filter(|port| is_listening(*port)).count(), 3);
    user.check("elsewhere", &["pub", "t", "kept"], 0, "published");
    user.check("my demo", &["up"], 2, "already runs");
    up.signal(Signal::INT);
    assert!(up.wait().success() && !ports.ports().any(is_listening));

    let (mut up, _) = user.start(&mut user.command("my demo", &[WIBER, "up"]));
    user.check("elsewhere", &["history", "t"], 0, "kept");
    up.signal(Signal::HUP);
    assert!(up.wait().success() && !ports.ports().any(is_listening));
}

#[test]
fn with_a_port_for_users_the_browser_logs_in_once_and_no_secret_reaches_a_log_or_git() {
    let user = User::new();
    let ports = PortBlock::claim();
    let browser = user.path("browser");
    fs::write(&browser, "#!/bin/sh\necho \"$1\" > \"$HOME/opened\"\n").unwrap();
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).unwrap();
    let node_port = format!("--node-port={}", ports.first);
    let mut command = user.command("chat", &[WIBER, "up", "--app-port=0", &node_port]);
    command.env("BROWSER", browser);
    let (_up, _) = user.start(command.stderr(File::create(user.path("errors")).unwrap()));
    let link = wait_for("the browser opens", TIMEOUT, || {
        let link = fs::read_to_string(user.path("opened")).ok()?;
        Some(link.strip_suffix('\n')?.to_owned())
    });
    let (address, query) = link.trim_start_matches("http://").split_once('/').unwrap();
    let status = |query: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET /{query} HTTP/1.1\r\nhost: {address}\r\n\r\n").unwrap();
        BufReader::new(stream).lines().next().unwrap().unwrap()[9..12].to_owned()
    };
    assert_eq!([query, query, "api/cluster"].map(status), ["303", "401", "401"]);

    let token = fs::read_to_string(user.path("chat/.data/operate.token")).unwrap();
    for file in fs::read_dir(user.path(""))
        .unwrap()
        .map(|file| file.unwrap().path())
    {
        let has_token = file.is_file() && fs::read_to_string(&file).unwrap().contains(token.trim());
        assert!(!has_token, "{}", file.display());
    }
    let git = |words: &[&str]| {
        let mut command = user.command("chat", &["git"]);
        command.env("PATH", std::env::var_os("PATH").unwrap()).args(words);
        code_and_output(&command.output().unwrap()).1
    };
    git(&["init"]);
    git(&["add", "."]);
    let staged = git(&["ls-files"]);
    assert!(
        staged.contains("cluster.yaml") && !staged.contains(".data"),
        "{staged}"
    );
}

#[test]
fn two_clusters_are_kept_apart_and_a_killed_one_is_stopped_and_forgotten() {
    let (user, a, b) = (User::new(), Cluster::configure(1), Cluster::configure(1));
    let [mut first, mut second] = [("a", &a), ("b", &b)].map(|(folder, cluster)| {
        let mut command = user.command(folder, &["nohup", WIBER, "up"]);
        fs::copy(cluster.config(), user.path(folder).join("cluster.yaml")).unwrap();
        user.start(&mut command).0
    });
    // `nohup` keeps the cluster running.
    second.signal(Signal::HUP);
    user.check("b/inside", &["pub", "t", "of b"], 0, "published");
    user.check(
        "elsewhere",
        &["topics"],
        2,
        "runs 2 clusters; choose one with --config",
    );
    first.kill();
    first.wait();
    wait_for("the node stops", TIMEOUT, || {
        (!is_listening(a.port(0))).then_some(())
    });
    user.check("elsewhere", &["history", "t"], 0, "of b");
    user.check("a", &["status"], 1, "connection refused");
    second.signal(Signal::TERM);
    assert!(second.wait().success());
}

#[test]
fn a_failed_start_names_its_cause() {
    let (user, cluster) = (User::new(), Cluster::configure(1));
    fs::copy(cluster.config(), user.path("cluster.yaml")).unwrap();
    user.check(
        "",
        &["up", "--", "--node-binary", "missing"],
        1,
        "no node started; n1: cannot start missing",
    );
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    user.check("", &["up", "--port", &port], 2, "--port");
    let _taken = TcpListener::bind(cluster.address(0)).unwrap();
    user.check("", &["up"], 2, "change the ports in cluster.yaml");
}

#[test]
fn a_closed_terminal_stops_the_gateway_and_its_nodes() {
    let (user, cluster) = (User::new(), Cluster::configure(1));
    let binary = node_binary().with_file_name("wiber-gateway");
    let mut command = user.command(
        "",
        &[binary.to_str().unwrap(), "--start-nodes", "--until-stdin-closes"],
    );
    command.arg("--config").arg(cluster.config());
    let (mut gateway, _) = user.start(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    assert!(is_listening(cluster.port(0)));
    // Simulate a closed terminal: writes to it fail, and SIGHUP arrives twice.
    drop(gateway.child.stderr.take());
    gateway.signal(Signal::HUP);
    gateway.signal(Signal::HUP);
    assert!(gateway.wait().success() && !is_listening(cluster.port(0)));
}

#[test]
fn the_options_of_the_gateway_reach_it() {
    let (user, cluster) = (User::new(), Cluster::configure(1));
    fs::copy(cluster.config(), user.path("cluster.yaml")).unwrap();
    for option in ["--bind", "--public-url", "--log-format"] {
        user.check(
            "",
            &["up", option, "? ?"],
            2,
            &format!("wiber-gateway: invalid value '? ?' for '{option} "),
        );
    }
    user.check(
        "",
        &["up", "--tls-cert", "no.pem", "--tls-key", "no.pem"],
        2,
        "no.pem",
    );
}

#[test]
fn a_folder_whose_ports_another_cluster_has_taken_moves_with_its_data() {
    let (user, ports) = (User::new(), PortBlock::claim());
    let new = [WIBER, "up", "--node-port", &ports.first.to_string()];
    let (mut up, _) = user.start(&mut user.command("a", &new));
    user.check("a", &["pub", "t", "of a"], 0, "offset 1");
    up.signal(Signal::INT);
    assert!(up.wait().success());
    let (mut other, _) = user.start(&mut user.command("b", &new));
    user.check("b", &["pub", "t", "of b"], 0, "offset 1");

    // Both commands must be refused, even with another `HOME`, which hides this user's list of running clusters.
    for words in [&[WIBER, "up"][..], &[WIBER, "up", "--data-root", "more"]] {
        let output = user.command("b", words).env("HOME", user.path("other")).output();
        let (code, _, errors) = code_and_output(&output.unwrap());
        assert!(code == Some(2) && errors.contains("already runs"), "{errors}");
    }
    // A gateway with the same ports but another data folder must fail instead of adopting the running nodes.
    let gateway = node_binary().with_file_name("wiber-gateway");
    let words = [
        gateway.to_str().unwrap(),
        "--start-nodes",
        "--config",
        "../b/config/cluster.yaml",
    ];
    let mut stranger = Process::spawn(user.command("c", &words).stdout(Stdio::null()));
    assert_eq!(stranger.wait().code(), Some(1));

    let (mut up, greeting) = user.start(&mut user.command("a", &[WIBER, "up"]));
    assert!(
        greeting.contains(&format!("n1 at 127.0.0.1:{}", ports.first + 3)),
        "{greeting}"
    );
    user.check("a", &["status", "--wait", "1m"], 0, "");
    user.check("a", &["history", "t"], 0, "of a");
    user.check("b", &["history", "t"], 0, "of b");
    for up in [&mut up, &mut other] {
        up.signal(Signal::INT);
        assert!(up.wait().success());
    }
}

#[test]
fn a_temporary_cluster_reports_the_panic_of_its_gateway() {
    // Tokio panics if it may have no threads.
    println!("expected panic: TOKIO_WORKER_THREADS");
    let user = User::new();
    let mut command = user.command("tmp", &[WIBER, "up", "--temporary"]);
    command
        .env("TMPDIR", user.path("tmp"))
        .env("TOKIO_WORKER_THREADS", "0");
    let output = command.output().expect("wiber starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("the gateway has ended: panicked at "), "{said}");
    assert!(said.trim_end().ends_with("cannot be set to 0"), "{said}");
}

#[test]
fn a_temporary_cluster_is_private_and_leaves_nothing_however_it_ends() {
    let user = User::new();
    let (tmp, out) = (user.path("tmp"), user.path("out"));
    let (direct, below_shell) = (
        [WIBER, "up", "--temporary"],
        ["/bin/sh", "-c", "\"$0\" up --temporary; exit", WIBER],
    );
    for (words, signal) in [
        (&direct[..], Signal::TERM),
        (&direct, Signal::KILL),
        (&below_shell, Signal::KILL),
    ] {
        let mut command = user.command("tmp", words);
        command
            .env("TMPDIR", &tmp)
            .env("WIBER_USER", "of-another-cluster");
        let mut up = Process::spawn(command.stdout(File::create(&out).unwrap()));
        let printed = || {
            fs::read_to_string(&out)
                .ok()
                .filter(|text| text.contains("WIBER_URL=http"))
        };
        let printed = wait_for("the addresses", TIMEOUT, printed);
        let addresses = printed
            .lines()
            .next()
            .unwrap()
            .strip_prefix("WIBER_ADDR=")
            .unwrap();
        user.check(
            "elsewhere",
            &["pub", "t", "x", "--addr", addresses],
            0,
            "offset 1",
        );
        assert!(!user.path(".local").exists(), "other commands must not find it");
        up.signal(signal);
        assert_eq!(up.wait().success(), signal == Signal::TERM);
        wait_for("the folder is gone", TIMEOUT, || {
            fs::read_dir(&tmp).unwrap().next().is_none().then_some(())
        });
        assert!(
            addresses
                .split(',')
                .all(|address| TcpStream::connect(address).is_err())
        );
    }
}
