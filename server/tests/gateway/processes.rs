//! Tests the supervision of node processes: starting, finding, stopping and adopting them, and noticing their end.

use rustix::process::Signal;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::home::{TestGateway, is_alive, send_signal};

fn event_texts(home: &TestGateway) -> Vec<String> {
    let view = home.get("/api/cluster").json();
    let happenings = view["happenings"].as_array().unwrap();
    happenings
        .iter()
        .map(|happening| happening["text"].as_str().unwrap().to_owned())
        .collect()
}

fn wait_for_text(home: &TestGateway, part: &str) -> String {
    wait_for(part, TIMEOUT, || {
        event_texts(home)
            .into_iter()
            .rev()
            .find(|text| text.contains(part))
    })
}

#[test]
fn an_unexpected_exit_is_reported_with_its_cause() {
    let home = TestGateway::new(3);
    home.post("/cluster/start", "");
    let pid = home.pid_of("n1");
    send_signal(Signal::KILL, pid);
    let process = home.wait_for_state("n1", "exited");
    assert_eq!(process["how"], "signal 9, SIGKILL");
    assert_eq!(process["expected"], false);
    let text = wait_for_text(&home, "n1 exited unexpectedly");
    assert_eq!(
        text,
        "n1 exited unexpectedly while leading term 1: signal 9, SIGKILL. 2 of 3 alive: one more failure loses the majority."
    );
}

#[test]
fn the_cause_of_an_exit_after_a_panic_is_its_place_and_message() {
    println!("expected panic: the node broke");
    for backtrace in ["0", "1", "full"] {
        let mut home = TestGateway::without_gateway(1);
        let mut command = home.command();
        command.env("RUST_BACKTRACE", backtrace);
        home.launch(command);
        home.post("/cluster/start", "");
        send_signal(Signal::USR2, home.pid_of("n1"));
        let process = home.wait_for_state("n1", "exited");
        let how = process["how"].as_str().unwrap();
        assert!(how.starts_with("exit status 101: panicked at "), "{how}");
        assert!(how.contains("fake_node.rs:"), "{how}");
        assert!(how.ends_with(": the node broke in two lines"), "{how}");
    }
}

#[test]
fn a_real_node_that_stops_after_a_panic_is_reported_with_the_panic_and_its_advice() {
    println!("expected panic: a deliberate bug");
    let process = TestGateway::with_panicked_node().process("n1");
    let how = process["how"].as_str().unwrap();
    assert!(
        how.starts_with("exit status 1: panicked at node/state/src/mutant.rs:"),
        "{how}"
    );
    assert!(how.contains(": a deliberate bug; then wiber-node: "), "{how}");
    assert!(how.contains("--give-up-entry"), "{how}");
}

/// Starts a gateway with a fake node that has survived a panic, and so has written to its standard error.
fn with_old_panic() -> TestGateway {
    println!("expected panic: a task broke");
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    send_signal(Signal::USR1, home.pid_of("n1"));
    wait_for("the panic is printed", TIMEOUT, || {
        home.node_stderr("n1").ends_with("backtrace\n").then_some(())
    });
    home
}

#[test]
fn an_old_line_is_not_the_cause_of_a_kill() {
    let home = with_old_panic();
    send_signal(Signal::KILL, home.pid_of("n1"));
    assert_eq!(home.wait_for_state("n1", "exited")["how"], "signal 9, SIGKILL");
}

#[test]
fn a_line_from_before_an_adoption_is_not_the_cause_of_an_exit() {
    let mut home = with_old_panic();
    home.end_gateway(Signal::KILL);
    home.start_gateway();
    send_signal(Signal::KILL, home.pid_of("n1"));
    assert_eq!(
        home.wait_for_state("n1", "exited")["how"],
        "exit status unknown: this gateway did not start it"
    );
}

#[test]
fn a_requested_stop_or_kill_is_reported_as_expected() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    home.post("/cluster/node/n1/kill", "");
    let process = home.process("n1");
    assert_eq!(process["how"], "killed (SIGKILL, through the gateway)");
    assert_eq!(process["expected"], true);
    home.post("/cluster/start", "");
    home.post("/api/nodes/n1/stop", "");
    assert_eq!(
        home.process("n1")["how"],
        "stopped through the gateway (exit status 0)"
    );
}

#[test]
fn a_node_that_ignores_a_stop_is_killed_after_a_timeout() {
    let home = TestGateway::new(1);
    home.set_fake_behaviour("n1", "deaf");
    home.post("/cluster/start", "");
    let pid = home.pid_of("n1");
    assert_eq!(home.post("/api/nodes/n1/stop", "").json()["action"], "stopped");
    assert!(!is_alive(pid));
    assert_eq!(
        home.process("n1")["how"],
        "killed (SIGKILL) because it did not stop in time"
    );
}

#[test]
fn actions_on_one_node_run_one_after_another() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    let answers: Vec<_> = std::thread::scope(|scope| {
        let restarts: Vec<_> = (0..6)
            .map(|_| scope.spawn(|| home.post("/cluster/node/n1/restart", "").status))
            .collect();
        restarts
            .into_iter()
            .map(|restart| restart.join().unwrap())
            .collect()
    });
    assert_eq!(answers, [200; 6]);
    assert!(is_alive(home.pid_of("n1")));
    let started = event_texts(&home)
        .iter()
        .filter(|text| text.contains("was started"))
        .count();
    assert_eq!(started, 7, "{:?}", event_texts(&home));
}

#[test]
fn a_node_started_by_hand_is_found_and_can_be_killed() {
    let mut home = TestGateway::without_gateway(2);
    let before = home.start_by_hand(0);
    wait_for("the lock", TIMEOUT, || {
        home.node_folder("n1").join("node.lock").exists().then_some(())
    });
    home.start_gateway();
    let after = home.start_by_hand(1);
    for (id, pid) in [("n1", before), ("n2", after)] {
        let process = home.wait_for_state(id, "running");
        assert_eq!(process["pid"], pid);
        assert_eq!(process["by_gateway"], false);
        wait_for_text(
            &home,
            &format!("{id} was found running (process {pid}), started by hand."),
        );
    }
    assert_eq!(
        home.post("/cluster/start", "").json()["already_running"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(home.post("/cluster/node/n1/kill", "").json()["action"], "killed");
    home.cluster.wait_for_exit(0);
    assert_eq!(home.post("/api/nodes/n2/stop", "").json()["action"], "stopped");
    assert_eq!(home.cluster.wait_for_exit(1).code(), Some(0), "SIGTERM");
}

#[test]
fn the_end_of_a_node_started_by_hand_is_noticed() {
    let mut home = TestGateway::new(1);
    let pid = home.start_by_hand(0);
    home.wait_for_state("n1", "running");
    send_signal(Signal::KILL, pid);
    home.cluster.wait_for_exit(0);
    let process = home.wait_for_state("n1", "exited");
    assert_eq!(process["expected"], false);
}

#[test]
fn a_shutdown_stops_only_the_nodes_that_a_gateway_started() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut home = TestGateway::new(2);
        home.post("/api/nodes/n1/start", "");
        let ours = home.pid_of("n1");
        let by_hand = home.start_by_hand(1);
        home.wait_for_state("n2", "running");
        assert_eq!(home.end_gateway(signal).code(), Some(0));
        assert!(!is_alive(ours), "{signal:?}");
        assert!(is_alive(by_hand), "{signal:?}");
    }
}

#[test]
fn a_crashed_gateway_leaves_its_nodes_and_the_next_one_adopts_them() {
    let mut home = TestGateway::new(2);
    home.post("/cluster/start", "");
    let pids = [home.pid_of("n1"), home.pid_of("n2")];
    home.end_gateway(Signal::KILL);
    assert!(pids.iter().all(|pid| is_alive(*pid)));

    home.start_gateway();
    for (id, pid) in ["n1", "n2"].into_iter().zip(pids) {
        assert!(
            home.get("/cluster/nodes")
                .json()
                .as_array()
                .unwrap()
                .iter()
                .all(|node| node["running"] == true)
        );
        let process = home.wait_for_state(id, "running");
        assert_eq!(
            (&process["pid"], &process["by_gateway"]),
            (&pid.into(), &true.into())
        );
    }
    wait_for_text(&home, "an earlier gateway had started it");
    send_signal(Signal::KILL, pids[0]);
    home.wait_for_state("n1", "exited");
    assert_eq!(home.end_gateway(Signal::TERM).code(), Some(0));
    assert!(
        !is_alive(pids[1]),
        "the new gateway stops the nodes that it adopted"
    );
}

#[test]
fn the_end_of_a_second_gateway_does_not_stop_the_nodes_of_the_first() {
    let mut first = TestGateway::new(1);
    first.post("/cluster/start", "");
    let pid = first.pid_of("n1");
    let mut second = TestGateway::without_gateway(1);
    second.launch(first.command());
    assert_eq!(second.wait_for_state("n1", "running")["pid"], pid);

    second.end_gateway(Signal::INT);
    assert!(is_alive(pid));
    first.end_gateway(Signal::INT);
    assert!(!is_alive(pid));
}

#[test]
fn a_node_without_an_open_admin_port_is_adopted_by_its_lock_file() {
    let mut home = TestGateway::without_gateway(1);
    home.set_fake_behaviour("n1", "mute");
    let pid = home.start_by_hand(0);
    wait_for("the lock", TIMEOUT, || {
        home.node_folder("n1").join("node.lock").exists().then_some(())
    });
    home.start_gateway();
    let process = home.wait_for_state("n1", "starting");
    assert_eq!(process["pid"], pid);
    assert_eq!(home.post("/cluster/node/n1/kill", "").json()["action"], "killed");
}

#[test]
fn a_node_behind_a_tunnel_is_shown_but_no_local_process_is_signalled() {
    // This node seems to run on another machine: its admin port answers, but the gateway cannot find its process here.
    let home = TestGateway::new(1);
    let mut node = home.start_elsewhere(0);
    let pid = node.child.id();
    let process = home.wait_for_state("n1", "running");
    assert_eq!(
        (&process["pid"], &process["by_gateway"]),
        (&pid.into(), &false.into())
    );
    for path in [
        "/cluster/node/n1/kill",
        "/cluster/node/n1/restart",
        "/api/nodes/n1/stop",
    ] {
        let why = home.post(path, "").error_detail(400);
        assert!(why.contains("its process on this machine is unknown"), "{why}");
    }
    assert!(is_alive(pid));
    node.kill();
    node.wait();
    assert_eq!(
        home.wait_for_state("n1", "exited")["how"],
        "no longer answers on 127.0.0.1"
    );
}

#[test]
fn a_change_of_the_members_ends_when_its_node_no_longer_answers() {
    // Suspend the node with SIGSTOP to simulate a failed machine: the node stops answering, but its connections stay
    // open.
    let home = TestGateway::new(1);
    let node = home.start_elsewhere(0);
    wait_for("n1 is a voter", TIMEOUT, || {
        (home.node("n1")["standing"] == "voter").then_some(())
    });
    node.signal(Signal::STOP);
    let answer = home.post("/api/fn/remove_member", r#"{"id":"n2"}"#);
    assert_eq!(answer.status, 503, "{}", answer.text());
}

#[test]
fn an_old_lock_file_does_not_count_as_a_running_node() {
    let mut home = TestGateway::new(1);
    home.post("/cluster/start", "");
    let pid = home.pid_of("n1");
    home.end_gateway(Signal::KILL);
    send_signal(Signal::KILL, pid);
    wait_for("its end", TIMEOUT, || (!is_alive(pid)).then_some(()));
    home.start_gateway();
    assert_eq!(home.process("n1")["state"], "stopped");
    assert_eq!(home.post("/cluster/start", "").json()["started"][0], "n1");
}

#[test]
fn a_gateway_serves_and_stops_although_nobody_reads_its_log() {
    use std::{
        io::Write as _,
        os::{fd::OwnedFd, unix::net::UnixStream},
    };

    let (mut full, _reader) = UnixStream::pair().unwrap();
    full.set_nonblocking(true).unwrap();
    while full.write(&[0; 1_024]).is_ok() {}
    full.set_nonblocking(false).unwrap();
    let mut home = TestGateway::without_gateway(1);
    let mut command = home.command();
    command.stderr(OwnedFd::from(full));
    home.launch(command);
    assert_eq!(home.post("/cluster/start", "").json()["status"], "ok");
    assert!(home.end_gateway(Signal::QUIT).success());
}

#[test]
fn only_a_node_that_fails_by_itself_is_started_again() {
    let mut home = TestGateway::without_gateway(3);
    home.start_gateway_with(&["--restart-nodes"]);
    home.post("/cluster/start", "");
    home.post("/api/nodes/n2/kill", "");
    send_signal(Signal::TERM, home.pid_of("n3"));
    for pause in [1, 2, 4] {
        home.wait_for_state("n1", "running");
        let pid = home.pid_of("n1");
        send_signal(Signal::KILL, pid);
        wait_for("a planned start", TIMEOUT, || {
            home.log()
                .find(&format!("n1 has failed; starting it again in {pause} s"))
                .filter(|_| home.process("n1")["pid"] != pid)
        });
    }
    assert_eq!(home.post("/api/nodes/n1/stop", "").json()["action"], "stopped");
    assert_eq!(
        ["n1", "n2", "n3"].map(|id| home.process(id)["state"].clone()),
        ["exited"; 3]
    );
}
