//! Checks a process's command line to find out whether the process is a given node.
//!
//! A node reports its process id on its admin port. If that port is a tunnel to another machine, the same id can belong
//! to an unrelated process on this machine. The gateway must not signal that process.

use std::path::Path;

/// Returns whether the command line of the process contains `--id <id>`.
pub(super) fn was_started_as(pid: u32, id: &str) -> bool {
    let arguments = arguments(pid);
    let joined = format!("--id={id}");
    arguments.contains(&joined)
        || arguments
            .windows(2)
            .any(|pair| pair[0] == "--id" && pair[1] == id)
}

/// Returns whether a gateway started the process as the node `id`, but with a `--data-root` other than `data_root`.
pub(super) fn has_other_data_root(pid: u32, id: &str, data_root: &Path) -> bool {
    let line = arguments(pid).join(" ");
    let Some((_, rest)) = line.split_once(&format!("--id {id} --config ")) else {
        return false;
    };
    let root = rest
        .split_once(" --data-root ")
        .and_then(|(_, rest)| rest.split_once(" --started-by gateway"));
    root.is_some_and(|(root, _)| Path::new(root).canonicalize().ok() != data_root.canonicalize().ok())
}

/// Returns whether the process is the child of a running gateway other than this one.
pub(super) fn belongs_to_other_gateway(pid: u32) -> bool {
    let own = std::process::id();
    let program = |pid| Some(Path::new(arguments(pid).first()?).file_name()?.to_owned());
    parent(pid).is_some_and(|parent| parent != own && program(parent) == program(own))
}

#[cfg(target_os = "linux")]
fn parent(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    value.trim().parse().ok()
}

#[cfg(target_os = "linux")]
fn arguments(pid: u32) -> Vec<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    bytes
        .split(|byte| *byte == 0)
        .map(|part| String::from_utf8_lossy(part).into_owned())
        .collect()
}

#[cfg(not(target_os = "linux"))]
fn parent(pid: u32) -> Option<u32> {
    words_of_ps(pid, "ppid=").first()?.parse().ok()
}

#[cfg(not(target_os = "linux"))]
fn arguments(pid: u32) -> Vec<String> {
    words_of_ps(pid, "args=")
}

#[cfg(not(target_os = "linux"))]
fn words_of_ps(pid: u32, column: &str) -> Vec<String> {
    let listed = std::process::Command::new("ps")
        .args(["-o", column, "-p", &pid.to_string()])
        .output();
    let text = listed
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::was_started_as;

    #[test]
    fn a_process_is_identified_by_its_command_line() {
        let mut child = Command::new("sh")
            .args(["-c", "echo; read line", "sh", "--id", "n7"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // Wait for the shell's first output. Until the shell runs, the child process still has this test's command
        // line.
        let mut output = [0; 1];
        std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut output).unwrap();
        let judged = [
            was_started_as(child.id(), "n7"),
            was_started_as(child.id(), "n1"),
            was_started_as(u32::MAX, "n7"),
        ];
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(judged, [true, false, false]);
    }
}
