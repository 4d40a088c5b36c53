//! The output of `wiber pub` and `wiber history` on a terminal.

use std::{
    io::{Read as _, Write as _},
    process::{Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::cluster::{Cluster, Process, numbered_lines};

/// Runs a command on a terminal, and returns its output. Whenever output arrives, calls `look` with the whole output so
/// far.
fn on_terminal(command: &mut Command, look: impl Fn(&str) + Send + 'static) -> String {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&terminal).expect("its other end");
    unlockpt(&terminal).expect("its other end");
    let name = ptsname(&terminal, Vec::new()).expect("a name");
    let open = || {
        let file = std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(name.to_str().expect("UTF-8"));
        file.expect("it opens")
    };
    let reader = std::thread::spawn(move || {
        let mut file = std::fs::File::from(terminal);
        let (mut seen, mut part) = (Vec::new(), [0; 4096]);
        // When the terminal is closed, some systems report an end of file and others an error. Both end this loop.
        while let Ok(count @ 1..) = file.read(&mut part) {
            seen.extend_from_slice(&part[..count]);
            look(&String::from_utf8_lossy(&seen));
        }
        String::from_utf8(seen).expect("UTF-8")
    });
    let mut running = Process::spawn(command.env("TERM", "xterm").stdout(open()).stderr(open()));
    // Close the terminal handles that `command` still owns. Otherwise `reader` would wait forever for the end of the
    // output.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    assert_eq!(running.wait().code(), Some(0));
    reader.join().expect("no panic")
}

#[test]
fn a_terminal_gets_colours_but_no_control_characters_of_messages() {
    let cluster = Cluster::start(1);
    let (code, ..) = cluster.publish_lines(&["t"], b"it\x1b[2J is\n");
    assert_eq!(code, Some(0));
    let mut history = cluster.command(&["history", "t"]);
    let seen = on_terminal(history.env_remove("NO_COLOR"), |_| ());
    assert!(
        seen.starts_with("\x1b[2m     1  ") && seen.ends_with("\x1b[0m  it[2J is\r\n"),
        "{seen:?}"
    );
    let seen = on_terminal(history.env("NO_COLOR", "1"), |_| ());
    assert!(
        !seen.contains('\x1b') && seen.ends_with("  it[2J is\r\n"),
        "{seen:?}"
    );
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-f", "%s"]),
        "it\x1b[2J is",
        "a pipe gets every byte"
    );
}

#[test]
fn the_progress_line_on_a_terminal_is_removed_at_the_end() {
    let cluster = Cluster::start(1);
    let (input, mut writer) = std::io::pipe().expect("a pipe");
    let (tell_counted, counted) = mpsc::channel();
    let feeder = std::thread::spawn(move || {
        // Writes lines until the progress line appears, which takes some time.
        while counted.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            writer.write_all(numbered_lines(10).as_bytes()).expect("it reads");
        }
    });
    let seen = on_terminal(cluster.command(&["pub", "t"]).stdin(input), move |seen| {
        if seen.contains("0 published, ") {
            let _ = tell_counted.send(());
        }
    });
    feeder.join().expect("no panic");
    assert!(
        seen.starts_with("\r\x1b[K") && seen.ends_with("\r\x1b[K"),
        "{seen:?}"
    );
}
