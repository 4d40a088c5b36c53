//! Compares NATS `JetStream` with Wiber's NATS port, using the same client and the loads of the speed benchmarks.
//! `JetStream` runs on three servers, with one stream of three replicas.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use wiber_cli::bench::{Ack, Load, NATS_INBOX, Observer, Outcome, publish_to_nats};
use wiber_protocol::config::NodeSpec;

use super::{
    Figure, Row,
    cluster::Cluster,
    figures::Results,
    guard::Guard,
    home::{self, BenchEnvironment},
    plan::Plan,
    print_line, speed, wait_for,
};

pub(super) const SERVER: &str = "nats-server";
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// A request is repeated if it gets no answer within this time. Servers do not answer while they have no leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const COMPARED_ROWS: [Row; 4] = [Row::Latency, Row::Pipelined, Row::Kilobyte, Row::Large];

pub(super) fn measure(
    plan: &Plan,
    base: Option<&Path>,
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
    results: &mut Results,
) -> anyhow::Result<()> {
    let Ok(version) = Command::new(SERVER).arg("--version").output() else {
        print_line(format_args!("  skipped: {SERVER} is not on PATH"));
        return Ok(());
    };
    let version = String::from_utf8_lossy(&version.stdout).trim().to_owned();
    print_line(format_args!("  {version}"));
    let mut run = |system: &str, nodes: &[NodeSpec]| {
        for row in COMPARED_ROWS {
            let load = speed::load_of(row, plan);
            let outcome =
                publish(nodes, &load).with_context(|| format!("{system}, {}", row.description()))?;
            let (name, value, unit) = speed::headline(row, &load, &outcome);
            let figure = Figure::new(Row::Jetstream, format!("{name}: {system}"), value, unit);
            results.record_figure(figure.with_note(speed::format_latencies(&outcome)));
        }
        anyhow::Ok(())
    };
    for (mode, flushes) in [("no fsync", false), ("fsync always", true)] {
        let folder = home.folder().join("jetstream");
        run(mode, &Servers::start(&folder, guard, flushes)?.nodes)?;
        fs::remove_dir_all(folder)?;
    }
    let base = base.map(|base| ("base", Arc::new(home.with_binary(base))));
    for (system, home) in [("Wiber", home.clone())].into_iter().chain(base) {
        let (cluster, nodes) = start_wiber(&home, guard)?;
        run(system, &nodes)?;
        cluster.end()?;
    }
    Ok(())
}

/// Starts a cluster, and returns it with its NATS ports.
pub(super) fn start_wiber(
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
) -> anyhow::Result<(Cluster, Vec<NodeSpec>)> {
    let cluster = Cluster::start(home, guard.clone(), [&[]; 3], true, "")?;
    cluster.await_settled()?;
    let at_port = |(node, port): (&NodeSpec, u16)| NodeSpec { port, ..node.clone() };
    let nodes: Vec<NodeSpec> = cluster
        .nodes()
        .iter()
        .zip(cluster.nats_ports())
        .map(at_port)
        .collect();
    Ok((cluster, nodes))
}

/// Three running servers. Dropping this value kills them.
pub(super) struct Servers<'a> {
    guard: &'a Guard,
    pub(super) nodes: Vec<NodeSpec>,
    pub(super) running: Vec<Child>,
}

impl<'a> Servers<'a> {
    pub(super) fn start(folder: &Path, guard: &'a Guard, flushes: bool) -> anyhow::Result<Self> {
        fs::create_dir_all(folder)?;
        let mut servers = Self {
            guard,
            nodes: home::free_nodes()?,
            running: Vec::new(),
        };
        let route = |node: &NodeSpec| format!("nats://{}:{}", node.host, node.rpc_port());
        let routes: Vec<String> = servers.nodes.iter().map(route).collect();
        for node in &servers.nodes {
            let mut config = json!({
                "server_name": node.id,
                "listen": format!("{}:{}", node.host, node.port),
                "jetstream": { "store_dir": folder.join(&node.id) },
                "cluster": {
                    "name": "bench",
                    "listen": format!("{}:{}", node.host, node.rpc_port()),
                    "routes": routes,
                },
            });
            if flushes {
                config["jetstream"]["sync_interval"] = json!("always");
            }
            let path = folder.join(format!("{}.conf", node.id));
            fs::write(&path, format!("{config:#}"))?;
            let child = Command::new(SERVER)
                .arg("--config")
                .arg(&path)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(File::create(path.with_extension("log"))?)
                .process_group(0)
                .spawn()
                .with_context(|| format!("cannot start {SERVER}"))?;
            guard.watch(child.id())?;
            servers.running.push(child);
        }
        Ok(servers)
    }
}

impl Drop for Servers<'_> {
    fn drop(&mut self) {
        for child in &mut self.running {
            // If the kill fails, leave the server registered with the guard, which kills it when the suite ends.
            if child.kill().and_then(|()| child.wait()).is_ok() {
                drop(self.guard.forget(child.id()));
            }
        }
    }
}

/// Creates a stream, and runs the load through the stream's leader. Fails unless the stream has every message.
fn publish(nodes: &[NodeSpec], load: &Load) -> anyhow::Result<Outcome> {
    let name = &load.topic;
    let config = json!({ "name": name, "subjects": [name], "storage": "file", "num_replicas": 3 });
    let mut last = String::new();
    let leader = wait_for("the stream has a leader", START_TIMEOUT, || {
        let created = request(&nodes[0], &format!("CREATE.{name}"), &config.to_string());
        last = format!("{created:?}");
        Ok(created
            .and_then(|_| request(&nodes[0], &format!("INFO.{name}"), ""))
            .ok()
            .and_then(|info| {
                nodes
                    .iter()
                    .find(|node| info["cluster"]["leader"] == node.id.as_str())
            }))
    });
    let leader = leader.with_context(|| format!("the last answer was {last}"))?;
    let run = |load: &Load| {
        let outcome = publish_to_nats(load, connect(leader)?.into_inner(), &mut NoopObserver)?;
        let error = outcome.first_error.as_deref();
        ensure!(error.is_none(), "{}", error.unwrap_or_default());
        Ok(outcome)
    };
    let warm_up = run(&speed::warm_up(load))?;
    let outcome = run(load)?;
    let stored = &request(leader, &format!("INFO.{name}"), "")?["state"]["messages"];
    let acknowledged = warm_up.acknowledged + outcome.acknowledged;
    ensure!(
        *stored == acknowledged,
        "the stream has {stored} of {acknowledged} messages"
    );
    // Flush the file system now. Otherwise the kernel would write this stream's files during the next load.
    rustix::fs::sync();
    Ok(outcome)
}

struct NoopObserver;

impl Observer for NoopObserver {
    fn acknowledged(&mut self, _: u64, _: &Ack<'_>) {}
}

/// Connects to a server and subscribes to the answers.
fn connect(node: &NodeSpec) -> anyhow::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect((node.host.as_str(), node.port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    write!(
        stream,
        "CONNECT {{\"verbose\":false}}\r\nSUB {NATS_INBOX} 1\r\nPING\r\n"
    )?;
    let mut lines = BufReader::new(stream);
    line_starting(&mut lines, "PONG")?;
    Ok(lines)
}

/// Sends a request about a stream, and returns the answer.
fn request(node: &NodeSpec, subject: &str, body: &str) -> anyhow::Result<Value> {
    let mut lines = connect(node)?;
    let command = format!(
        "PUB $JS.API.STREAM.{subject} {NATS_INBOX} {}\r\n{body}\r\n",
        body.len()
    );
    lines.get_mut().write_all(command.as_bytes())?;
    Ok(serde_json::from_str(&line_starting(&mut lines, "{")?)?)
}

fn line_starting(lines: &mut BufReader<TcpStream>, start: &str) -> anyhow::Result<String> {
    loop {
        let mut line = String::new();
        ensure!(
            lines.read_line(&mut line)? > 0,
            "the server closed the connection"
        );
        if line.starts_with(start) {
            return Ok(line);
        }
    }
}
