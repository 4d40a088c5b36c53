//! Tests a real node whose reads, writes and flushes stop returning, as with a detached network volume.

use std::{fs, process::Command};

use rustix::process::Signal;

use crate::support::{TIMEOUT, cluster::Cluster, wait_for};

/// The C source of a library that blocks reads, writes and flushes while the file `$HANG` exists.
const HANG_LIBRARY_SOURCE: &str = r#"
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <stdlib.h>
    #include <unistd.h>
    static void *held(const char *name) {
        while (!access(getenv("HANG"), F_OK)) usleep(20000);
        return dlsym(RTLD_NEXT, name);
    }
    int fsync(int file) { return ((__typeof__(&fsync))held("fsync"))(file); }
    int fdatasync(int file) { return ((__typeof__(&fsync))held("fdatasync"))(file); }
    ssize_t pread64(int file, void *to, size_t size, off64_t at) {
        return ((__typeof__(&pread64))held("pread64"))(file, to, size, at);
    }
    ssize_t pwrite64(int file, const void *from, size_t size, off64_t at) {
        return ((__typeof__(&pwrite64))held("pwrite64"))(file, from, size, at);
    }
"#;

fn start_cluster() -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    let (source, library) = (cluster.path("hold.c"), cluster.path("hold.so"));
    fs::write(&source, HANG_LIBRARY_SOURCE).expect("a file");
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source]);
    assert!(compiler.status().expect("a C compiler").success());
    for at in 0..3 {
        let hang = cluster.path(&format!("hang-{at}"));
        cluster.set_variable(at, "HANG", &hang.to_string_lossy());
        cluster.set_variable(at, "LD_PRELOAD", &library.to_string_lossy());
        cluster.start_node(at);
    }
    cluster
}

#[track_caller]
fn await_admin_page_text(cluster: &Cluster, at: usize, path: &'static str, text: &str) {
    wait_for(&format!("`{text}` in {path}"), TIMEOUT, || {
        cluster.get(at, path)?.1.contains(text).then_some(())
    });
}

/// A leader whose disk hangs must report that it is not ready, and must give up its leadership. If it kept leading,
/// stopping just one follower would stop the cluster.
#[test]
fn a_leader_whose_disk_hangs_gives_way_tells_why_and_can_be_stopped() {
    let mut cluster = start_cluster();
    cluster.publish_until_acknowledged("t", "1");
    let hung = cluster.wait_for_leader();
    let others = [(hung + 1) % 3, (hung + 2) % 3];
    let mut subscriber = cluster.conn(hung);
    assert!(subscriber.ask("SUBSCRIBE quiet").starts_with("OK "));
    fs::write(cluster.path(&format!("hang-{hung}")), "").expect("a file");

    await_admin_page_text(&cluster, hung, "/readyz", "the disk hangs");
    subscriber.expect_end();
    cluster.await_answer(hung, "PUB t x", "ERR unavailable the disk hangs");
    cluster.await_answer(others[0], "PUB t --id 2 x", "OK ");
    let leader = wait_for("another leader", TIMEOUT, || cluster.leader_among(&others));
    await_admin_page_text(&cluster, leader, "/metrics", "\nwiber_tolerated_failures 0");

    // Force the hung node to write to its disk. Restarting a healthy node makes the Lamport time jump past the upper
    // bound that the hung node has saved, so the hung node must save a new bound.
    cluster.stop(others[0]);
    cluster.start_node(others[0]);
    cluster.await_answer(others[0], "PUB t --id 3 x", "OK ");
    await_admin_page_text(&cluster, hung, "/metrics", "\nwiber_disk_hung 1");
    cluster.signal(hung, Signal::TERM);
    assert_eq!(cluster.wait_for_exit(hung).code(), Some(1));
}
