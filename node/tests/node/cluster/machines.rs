//! Tests a cluster over several machines that are replaced, added, removed and moved while clients publish and read.
//!
//! Each machine is a network namespace with its own address, and a bridge connects them. If this process lacks the
//! permission to create namespaces, each machine is an address of the loopback interface instead.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::AsFd as _,
    panic::resume_unwind,
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use wiber_testkit::change_members;

use crate::{
    cluster::assert_complete,
    cluster::members::{
        add_request, await_out_of_service, change_voters, remove_request, replace_request, wait_for_vote,
    },
    support::{
        TIMEOUT,
        cluster::Cluster,
        conn::Conn,
        node_id,
        publisher::{Publishers, connect_to},
        rows::{parse_record, parse_rows},
        wait_for,
    },
};

/// The client library gives a publish up after this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The id of the final message. The reader stops when it arrives.
const LAST_ID: &str = "last";

/// Creates the namespaces `$1-0`, `$1-1` … `$1-$2`. `$1-0` is the machine of the clients and has the bridge.
const CREATE_NAMESPACES: &str = r#"
    set -e
    ip netns add "$1-0"
    ip -n "$1-0" link set lo up
    ip -n "$1-0" link add bridge type bridge
    ip -n "$1-0" link set bridge up
    ip -n "$1-0" addr add 10.61.255.1/16 dev bridge
    for at in $(seq "$2"); do
        ip netns add "$1-$at"
        ip -n "$1-$at" link set lo up
        ip -n "$1-0" link add "port$at" type veth peer name cable netns "$1-$at"
        ip -n "$1-0" link set "port$at" master bridge up
        ip -n "$1-$at" link set cable up
    done
"#;

/// Removes the names of the namespaces. The kernel then keeps a namespace only while a process or an open file refers
/// to it. So no namespace is left behind if the test process is killed.
const REMOVE_NAMESPACE_NAMES: &str = r#"for at in $(seq 0 "$2"); do ip netns del "$1-$at"; done"#;

/// Configures nodes that listen beyond loopback without TLS.
fn open_cluster(count: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(count);
    (0..count).for_each(|at| cluster.set_variable(at, "WIBER_INSECURE", "true"));
    cluster
}

struct Machines {
    /// The namespace of the clients, and those of the nodes. Empty if the machines are loopback addresses.
    namespaces: Vec<File>,
}

impl Machines {
    fn create(count: usize) -> Self {
        let prefix = format!("wiber-{}-{count}", std::process::id());
        let run = |script| {
            let mut command = Command::new("sh");
            command.args(["-c", script, "sh", &prefix, &count.to_string()]);
            let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.expect("a shell").success()
        };
        let is_created = run(CREATE_NAMESPACES);
        let open = |at| File::open(format!("/run/netns/{prefix}-{at}")).expect("a namespace");
        let namespaces = if is_created {
            (0..=count).map(open).collect()
        } else {
            Vec::new()
        };
        run(REMOVE_NAMESPACE_NAMES);
        println!("namespaces: {}", namespaces.len());
        Self { namespaces }
    }

    /// Calls `what` on a new thread in the namespace. The threads and processes that `what` starts are in it, too.
    fn run_in_namespace<T: Send>(&self, namespace: usize, what: impl FnOnce() -> T + Send) -> T {
        let enter = || {
            if let Some(namespace) = self.namespaces.get(namespace) {
                let kind = Some(LinkNameSpaceType::Network);
                move_into_link_name_space(namespace.as_fd(), kind).expect("a network namespace");
            }
            what()
        };
        thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn run_on_client_machine<T: Send>(&self, what: impl FnOnce() -> T + Send) -> T {
        self.run_in_namespace(0, what)
    }

    fn run_on_node_machine<T: Send>(&self, at: usize, what: impl FnOnce() -> T + Send) -> T {
        self.run_in_namespace(at + 1, what)
    }

    /// Gives the machine of node `at` a new address in the subnet `network`, and returns that address.
    fn set_address(&self, at: usize, network: u8) -> IpAddr {
        let host = u8::try_from(at + 1).expect("few machines");
        if self.namespaces.is_empty() {
            return Ipv4Addr::new(127, 0, network, host).into();
        }
        let address = Ipv4Addr::new(10, 61, network, host);
        self.configure_link(at, &["addr", "flush", "dev", "cable"]);
        self.configure_link(at, &["addr", "add", &format!("{address}/16"), "dev", "cable"]);
        address.into()
    }

    /// Disconnects the machine of a node from the others.
    fn unplug(&self, at: usize) {
        if !self.namespaces.is_empty() {
            self.configure_link(at, &["link", "set", "cable", "down"]);
        }
    }

    fn configure_link(&self, at: usize, arguments: &[&str]) {
        let status = self.run_on_node_machine(at, || Command::new("ip").args(arguments).status());
        assert!(status.expect("the program `ip`").success(), "ip {arguments:?}");
    }
}

/// Reads the topic `t` from its start, and continues at another node whenever the connection ends. The thread returns
/// the ids of all messages before [`LAST_ID`].
fn start_reader(nodes: Arc<Mutex<Vec<SocketAddr>>>) -> JoinHandle<Vec<String>> {
    thread::spawn(move || {
        let mut ids = Vec::new();
        for node in 0.. {
            if let Ok(conn) = connect_to(&nodes, node)
                && resume_reading(conn, &mut ids).is_ok()
            {
                break;
            }
            thread::sleep(Duration::from_millis(5));
        }
        ids
    })
}

/// Subscribes after the messages that are already in `ids`, and appends the ids of further messages. Returns an error
/// if the connection ends before [`LAST_ID`].
fn resume_reading(mut conn: Conn, ids: &mut Vec<String>) -> io::Result<()> {
    let answer = conn.try_ask(&format!("SUBSCRIBE t --from {}", ids.len() + 1))?;
    if !answer.starts_with("OK ") {
        return Err(io::Error::other(answer));
    }
    loop {
        let line = conn.try_line()?;
        if line.starts_with("LAG ") {
            continue;
        }
        let record = parse_record(&line);
        assert_eq!(record["offset"], ids.len() + 1, "a gap or a repeated message");
        let id = record["id"].as_str().expect("an id");
        if id == LAST_ID {
            return Ok(());
        }
        ids.push(id.to_owned());
    }
}

/// A cluster whose nodes run on machines of their own.
struct MultiMachineCluster<'a> {
    machines: &'a Machines,
    cluster: Cluster,
    /// The nodes in `cluster.yaml`.
    nodes: Vec<usize>,
}

impl MultiMachineCluster<'_> {
    fn start(&mut self, at: usize) {
        let cluster = &mut self.cluster;
        self.machines.run_on_node_machine(at, || cluster.start_node(at));
    }

    fn add_to_config(&mut self, node: usize) {
        self.nodes.push(node);
        self.cluster.list_nodes(self.nodes.clone());
    }

    fn remove_from_config(&mut self, node: usize) {
        self.nodes.retain(|listed| *listed != node);
        self.cluster.list_nodes(self.nodes.clone());
    }

    /// Moves the machine of a stopped node to another address.
    fn move_node(&mut self, at: usize, network: u8) {
        let address = self.machines.set_address(at, network);
        self.cluster.move_node_to_host(at, address);
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|at| self.cluster.address(*at)).collect()
    }

    fn replace_dead_machine(&mut self) {
        let dead = self.cluster.follower();
        self.cluster.kill(dead);
        self.machines.unplug(dead);
        let through = self.cluster.wait_for_leader();
        self.add_to_config(3);
        self.start(3);
        let voters = change_voters(&self.cluster, through, &replace_request(&node_id(dead), "n4"));
        assert!(
            voters.len() == 3 && !voters.contains(&node_id(dead)),
            "{voters:?}"
        );
        self.remove_from_config(dead);
        wait_for_vote(&self.cluster, 3);
    }

    /// Adds two nodes. n5 is already running when the cluster is asked to add it. n6 is started only after that
    /// request.
    fn grow_to_five(&mut self) {
        self.add_to_config(4);
        self.start(4);
        assert_eq!(change_voters(&self.cluster, 3, &add_request("n5")).len(), 4);
        self.add_to_config(5);
        let through = self.cluster.address(4);
        let request = thread::spawn(move || change_members(through, &add_request("n6")));
        wait_for("the members show the change", TIMEOUT, || {
            let (_, body) = self.cluster.get(3, "/members")?;
            body.contains(r#""change":"adding n6""#).then_some(())
        });
        self.start(5);
        let (code, body) = request.join().expect("a request").expect("an answer");
        assert_eq!(code, 200, "{body}");
        wait_for_vote(&self.cluster, 5);
    }

    /// Removes the current leader from the cluster, twice. Each leader hands over its leadership before it is removed.
    fn shrink_to_three(&mut self) {
        for rest in [4, 3] {
            let leader = self.cluster.wait_for_leader();
            let left = change_voters(&self.cluster, leader, &remove_request(leader));
            assert!(left.len() == rest && !left.contains(&node_id(leader)), "{left:?}");
            let reason = await_out_of_service(&self.cluster, leader);
            assert!(reason.contains("is not a member"), "{reason}");
            self.cluster.stop(leader);
            self.remove_from_config(leader);
        }
    }

    fn move_leader(&mut self) {
        let leader = self.cluster.wait_for_leader();
        self.cluster.stop(leader);
        self.move_node(leader, 2);
        self.start(leader);
        wait_for_vote(&self.cluster, leader);
    }

    fn move_all_while_stopped(&mut self) {
        for at in self.nodes.clone() {
            self.cluster.stop(at);
        }
        for at in self.nodes.clone() {
            self.move_node(at, 3);
        }
        for at in self.nodes.clone() {
            self.start(at);
        }
        self.cluster.wait_for_leader();
    }
}

#[test]
fn machines_are_replaced_added_removed_and_moved_under_load() {
    let machines = Machines::create(6);
    machines.run_on_client_machine(|| {
        let mut site = MultiMachineCluster {
            machines: &machines,
            cluster: open_cluster(6),
            nodes: vec![0, 1, 2],
        };
        (0..6).for_each(|at| site.move_node(at, 1));
        site.cluster.list_nodes(0..3);
        (0..3).for_each(|at| site.start(at));
        site.cluster.wait_for_leader();
        let publishers = Publishers::start(3, site.addresses(), "t");
        let known = publishers.nodes();
        let reader = start_reader(publishers.nodes());
        let steps = [
            MultiMachineCluster::replace_dead_machine,
            MultiMachineCluster::grow_to_five,
            MultiMachineCluster::shrink_to_three,
            MultiMachineCluster::move_leader,
        ];
        for step in steps {
            step(&mut site);
            // Clients find the new addresses in `cluster.yaml`.
            *known.lock().expect("no panic") = site.addresses();
        }
        let slowest = publishers.slowest_publish_time();
        assert!(slowest < CLIENT_TIMEOUT, "the slowest publish took {slowest:?}");
        site.move_all_while_stopped();
        *known.lock().expect("no panic") = site.addresses();
        let before = publishers.acknowledged();
        wait_for("more messages", TIMEOUT, || {
            (publishers.acknowledged() > before + 100).then_some(())
        });
        println!(
            "slowest publish: {slowest:?}, with the full stop {:?}",
            publishers.slowest_publish_time()
        );
        let acknowledged = publishers.stop();
        let leader = site.cluster.wait_for_leader();
        let last = site
            .cluster
            .conn(leader)
            .ask(&format!("PUB t --id {LAST_ID} last"));
        assert!(last.starts_with("OK published "), "{last}");
        let read = reader.join().expect("a reader");
        let stored = parse_rows(&site.cluster.settled_history("t"));
        assert_complete(&stored, &acknowledged);
        assert!(stored.iter().map(|row| &row.id).take(read.len()).eq(&read));
        assert_eq!(stored[read.len()].id, LAST_ID);
    });
}

/// A member whose machine has vanished must soon be removed from its group. Otherwise it would keep receiving jobs, and
/// they would become dead letters that no worker has seen.
#[test]
fn a_member_whose_machine_vanishes_does_not_use_up_the_attempts_of_its_jobs() {
    let machines = Machines::create(2);
    if machines.namespaces.is_empty() {
        return;
    }
    machines.run_on_client_machine(|| {
        let mut site = MultiMachineCluster {
            machines: &machines,
            cluster: open_cluster(1),
            nodes: vec![0],
        };
        site.move_node(0, 1);
        site.cluster.list_nodes([0]);
        site.start(0);
        let cluster = &site.cluster;
        let set = "GROUP jobs g --set --start --ack-timeout 1000 --max-deliveries 8";
        cluster.await_answer(0, set, "OK group_set");
        machines.set_address(1, 1);
        let mut member = machines.run_on_node_machine(1, || cluster.conn(0));
        member.check_answer("SUBSCRIBE jobs --group g", "OK subscribed jobs group g");
        machines.unplug(1);
        cluster.publish_until_acknowledged("jobs", "1");
        wait_for("the member has left", TIMEOUT, || {
            let (_, clients) = cluster.get(0, "/clients")?;
            (!clients.contains("10.61.1.2:")).then_some(())
        });
        let job = parse_record(&cluster.conn(0).ask("PULL jobs g --wait 10000"));
        assert!(job["delivery"].as_u64() > Some(1), "{job}");
    });
}
