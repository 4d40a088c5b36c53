//! Publishers that retry until they are stopped. Each publisher sends one message at a time, with its own ids. After a
//! failure, it sends the message again to the next node, with the same id.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::conn::Conn;

/// A set of publishers, each in its own thread. Dropping this value stops them. Otherwise, the publishers of a failed
/// test would publish to the next cluster that uses the same ports.
pub(crate) struct Publishers {
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    slowest_ms: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Publishers {
    pub(crate) fn start(count: usize, nodes: Vec<SocketAddr>, topic: &str) -> Self {
        let nodes = Arc::new(Mutex::new(nodes));
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let slowest_ms = Arc::new(AtomicU64::new(0));
        let publisher = |which: usize| {
            let one = Publisher {
                which,
                nodes: Arc::clone(&nodes),
                topic: topic.to_owned(),
                stop: Arc::clone(&stop),
                acknowledged: Arc::clone(&acknowledged),
                slowest_ms: Arc::clone(&slowest_ms),
            };
            thread::spawn(move || one.run())
        };
        let threads = (0..count).map(publisher).collect();
        Self {
            nodes,
            stop,
            acknowledged,
            slowest_ms,
            threads,
        }
    }

    /// Returns the list of nodes that the publishers use. They read the list before each new connection.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "for the tests of machines")
    )]
    pub(crate) fn nodes(&self) -> Arc<Mutex<Vec<SocketAddr>>> {
        Arc::clone(&self.nodes)
    }

    /// Returns the number of messages that were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Returns how long the slowest message has taken from its first attempt to its acknowledgement.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "for the tests of machines")
    )]
    pub(crate) fn slowest_publish_time(&self) -> Duration {
        Duration::from_millis(self.slowest_ms.load(Ordering::Relaxed))
    }

    /// Stops all publishers and returns the ids of all acknowledged messages.
    pub(crate) fn stop(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        let threads = std::mem::take(&mut self.threads);
        let acknowledged = threads
            .into_iter()
            .map(|thread| thread.join().expect("a publisher"));
        acknowledged.flatten().collect()
    }
}

impl Drop for Publishers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // Ignore a publisher's panic, because the test has already failed.
            drop(thread.join());
        }
    }
}

/// Connects to the node at index `at` of the list. The index wraps around.
pub(crate) fn connect_to(nodes: &Mutex<Vec<SocketAddr>>, at: usize) -> io::Result<Conn> {
    let nodes = nodes.lock().expect("no panic").clone();
    Conn::connect(nodes[at % nodes.len()])
}

struct Publisher {
    which: usize,
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    topic: String,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    slowest_ms: Arc<AtomicU64>,
}

impl Publisher {
    fn run(self) -> Vec<String> {
        let mut acknowledged = Vec::new();
        let mut conn = None;
        let mut node = self.which;
        while !self.is_stopped() {
            let id = format!("w{}-{}", self.which, acknowledged.len());
            let began = Instant::now();
            while !self.is_stopped() {
                if self.publish(&mut conn, node, &id) {
                    acknowledged.push(id);
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                    self.slowest_ms.fetch_max(took_ms, Ordering::Relaxed);
                    break;
                }
                conn = None;
                node += 1;
                thread::sleep(Duration::from_millis(5));
            }
        }
        acknowledged
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Sends a message once. Returns whether it was acknowledged.
    fn publish(&self, conn: &mut Option<Conn>, node: usize, id: &str) -> bool {
        if conn.is_none() {
            *conn = connect_to(&self.nodes, node).ok();
        }
        let Some(conn) = conn else { return false };
        let Ok(answer) = conn.try_ask(&format!("PUB {} --id {id} message {id}", self.topic)) else {
            return false;
        };
        let is = |word: &str| super::rows::id_in_answer(&answer, word).is_some_and(|of| of == id);
        assert!(
            !answer.starts_with("ERR id_conflict") && !answer.starts_with("ERR usage"),
            "{answer}"
        );
        is("published") || is("duplicate") || is("REDIRECTED")
    }
}
