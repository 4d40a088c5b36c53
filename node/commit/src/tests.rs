use tempfile::TempDir;

use super::*;

fn git(folder: &Path, arguments: &str) -> String {
    let output = Command::new("git")
        .current_dir(folder)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .args(["-c", "user.name=test", "-c", "user.email=test@localhost"])
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn make_commit(folder: &Path) -> Option<String> {
    git(folder, "commit --allow-empty -m next");
    git(folder, "rev-parse HEAD")
        .get(..COMMIT_HASH_DIGITS)
        .map(str::to_owned)
}

/// Creates a git repository that contains this workspace's setup for `git archive`: `node/commit/archived` and its
/// `.gitattributes`.
fn repository() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    fs::create_dir_all(root.join("node/commit")).unwrap();
    fs::write(root.join("node/commit/archived"), "$Format:%H$\n").unwrap();
    fs::write(
        root.join("node/commit/.gitattributes"),
        include_str!("../.gitattributes"),
    )
    .unwrap();
    git(root, "init");
    git(root, "add .");
    folder
}

#[test]
fn a_new_commit_changes_a_watched_file_in_a_clone_and_in_a_worktree() {
    let clone = repository();
    make_commit(clone.path());
    git(clone.path(), "worktree add --detach tree");
    git(clone.path(), "pack-refs --all");
    for root in [clone.path(), &clone.path().join("tree")] {
        let watched = head_files(root);
        let contents = || watched.iter().map(|file| fs::read(file).ok()).collect::<Vec<_>>();
        let before = contents();
        let commit = make_commit(root);
        assert_eq!(commit_of(root), commit);
        assert_ne!(contents(), before);
    }
}

#[test]
fn an_archive_names_its_own_commit_and_a_plain_copy_names_none() {
    let clone = repository();
    let archived = make_commit(clone.path());
    git(clone.path(), "archive --prefix unpacked/ -o source.tar HEAD");
    let tar = Command::new("tar")
        .current_dir(&clone)
        .args(["-xf", "source.tar"])
        .status();
    assert!(tar.unwrap().success());
    make_commit(clone.path());
    assert_eq!(commit_of(&clone.path().join("unpacked")), archived);
    assert_eq!(commit_of(&clone.path().join("node")), None);
}

#[test]
fn the_commit_is_found_where_git_fails() {
    let clone = repository();
    let commit = make_commit(clone.path());
    fs::write(clone.path().join(".git/config"), "[").unwrap();
    assert_eq!(rev_parse(clone.path(), &["HEAD"]), None);
    assert_eq!(commit_of(clone.path()), commit);
}
