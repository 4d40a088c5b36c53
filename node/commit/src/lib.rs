//! Finds the commit that a program is built from.
//!
//! Call the macro only from a program's `main.rs`, so that a new commit does not recompile the program's library. A
//! build script would recompile the library after every commit.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use proc_macro::TokenStream;

/// The number of hexadecimal digits that name a commit.
const COMMIT_HASH_DIGITS: usize = 8;
/// `git archive` writes the commit into this file.
const ARCHIVED_COMMIT: &str = "node/commit/archived";

/// Expands to the first digits of the commit hash. Expands to `"unknown"` unless the source is a git clone or came from
/// `git archive`. Uncommitted changes do not alter the result.
///
/// # Panics
///
/// If the path of the source cannot be written as a Rust string.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    // Read the calling package's folder at expansion time, because cargo does not rebuild this macro when a clone is
    // moved or copied.
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let root = package
        .ancestors()
        .find(|folder| folder.join(ARCHIVED_COMMIT).is_file());
    let root = root.unwrap_or(&package);
    let commit = commit_of(root).unwrap_or_else(|| "unknown".to_owned());
    // Include git's `HEAD` files in the expansion, so that cargo compiles the caller again when one of them changes.
    let includes: Vec<String> = (head_files(root).iter())
        .filter_map(|file| file.to_str())
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    let code = format!("{{ {} {commit:?} }}", includes.concat());
    code.parse().expect("a block of string literals")
}

fn commit_of(root: &Path) -> Option<String> {
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let short = |hash: String| {
        let digits = hash.get(..COMMIT_HASH_DIGITS)?;
        (digits.bytes().all(|digit| digit.is_ascii_hexdigit())).then(|| digits.to_owned())
    };
    // Read the files in `.git` as a fallback, because `cargo install --git` works without the `git` program. Packed
    // refs need no handling, because cargo's clones keep the branch in a file of its own.
    let without_git = || {
        let head = read(".git/HEAD")?;
        match head.trim_end().strip_prefix("ref: ") {
            Some(branch) => read(&format!(".git/{branch}")),
            None => Some(head),
        }
    };
    (read(ARCHIVED_COMMIT).and_then(short))
        .or_else(|| rev_parse(root, &["HEAD"]).or_else(without_git).and_then(short))
}

/// Returns the files that change when `HEAD` moves to another commit.
fn head_files(root: &Path) -> Vec<PathBuf> {
    // Watch the current branch's file too. A packed branch has no file, but `logs/HEAD` covers that case.
    let branch = rev_parse(root, &["--symbolic-full-name", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"];
    (names.into_iter().chain(branch.as_deref()))
        .filter_map(|name| Some(root.join(rev_parse(root, &["--git-path", name])?)))
        .filter(|file| file.is_file())
        .collect()
}

/// Returns what `git rev-parse` prints, or `None` if it fails. Never uses the repository of a folder above `root`.
fn rev_parse(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(root).args(["--git-dir=.git", "rev-parse"]);
    let output = git.args(arguments).output().ok()?;
    let printed = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| printed.trim_end().to_owned())
}

#[cfg(test)]
mod tests;
