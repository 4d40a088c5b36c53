//! Keeps the messages and the secrets in a data root away from git, and from the machine's other accounts.
//!
//! A failure is only logged, because a program must also start on a full or read-only disk.

use std::{
    fs::{self, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

/// The file in which a gateway notes the id of its cluster.
pub const LAST_CLUSTER_FILE: &str = ".last-cluster";
/// What the programs keep in a data root, beside the nodes' folders.
const OWN_FILES: [&str; 6] = [
    "/*.token",
    "/*.secret",
    "/*.cluster",
    "/.last-cluster",
    "/*.stopped",
    "/gateway.*",
];
const OTHERS: u32 = 0o007;

/// Makes git ignore the data root. If that is the project's own folder, git ignores only Wiber's files in it, with the
/// folders of `node`.
pub fn keep_out_of_git(data_root: &Path, node: Option<&str>) {
    let is_current = data_root.canonicalize().ok() == std::env::current_dir().ok();
    let patterns = if is_current || data_root.join(".git").exists() {
        let folders = node
            .into_iter()
            .flat_map(|id| [format!("/{id}"), format!("/{id}.*")]);
        OWN_FILES.into_iter().map(str::to_owned).chain(folders).collect()
    } else {
        vec!["*".to_owned()]
    };
    let path = data_root.join(".gitignore");
    if let Err(error) = add_lines(&path, patterns) {
        tracing::warn!(
            "cannot write {}, so git may take the data: {error}",
            path.display()
        );
    }
}

fn add_lines(path: &Path, mut lines: Vec<String>) -> io::Result<()> {
    let present = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => String::from_utf8_lossy(&read?).into_owned(),
    };
    lines.retain(|line| present.lines().all(|known| known != line && known != "*"));
    if lines.is_empty() {
        return Ok(());
    }
    let is_open = !present.is_empty() && !present.ends_with('\n');
    let text = format!("{}{}\n", if is_open { "\n" } else { "" }, lines.join("\n"));
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)?
        .write_all(text.as_bytes())
}

/// Takes all permissions on a folder or a file from the accounts that are neither its owner nor in its group.
pub fn close_to_others(path: &Path) {
    let close = || {
        let mode = path.metadata()?.permissions().mode();
        if mode & OTHERS == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
    };
    if let Err(error) = close() {
        tracing::warn!("cannot close {} to other accounts: {error}", path.display());
    }
}
