//! Replaces the contents of a data folder that cannot be renamed: a mount point, or a link to another disk.
//!
//! The replacement takes several renames. A subfolder with a special name shows that a move is in progress. After a
//! crash, the next process that locks the data folder completes the move. So no node starts with only some of its
//! files.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use wiber_protocol::lock::LOCK_FILE;

use crate::atomic_file::{error_with_path, sync_folder};

/// The subfolder that receives the old data. If it exists, the move of the old data is unfinished.
const SETTING_ASIDE_DIR: &str = "set-aside-unfinished";
/// The subfolder into which a backup is unpacked.
pub(crate) const RESTORING_DIR: &str = "restoring";
/// The subfolder that holds the restored data until it is moved up into the data folder. If the subfolder exists, that
/// move is unfinished.
pub(crate) const RESTORED_DIR: &str = "restore-unfinished";

/// Returns the names of the files and subfolders in `folder` that contain node data.
pub(crate) fn data_file_names(folder: &Path) -> io::Result<Vec<OsString>> {
    let names =
        fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<OsString> = names.map_err(|e| error_with_path(folder, "cannot read", &e))?;
    let stays = |name: &str| {
        [LOCK_FILE, RESTORING_DIR, "lost+found"].contains(&name) || name.starts_with("set-aside-")
    };
    names.retain(|name| !name.to_str().is_some_and(stays));
    Ok(names)
}

/// Returns an unused path `<prefix>set-aside-<unix seconds>` in `folder`.
pub(crate) fn aside_path(folder: &Path, prefix: &str, now_us: i64) -> PathBuf {
    let path = |seconds| folder.join(format!("{prefix}set-aside-{seconds}"));
    let mut seconds = now_us / 1_000_000;
    while path(seconds).exists() {
        seconds += 1;
    }
    path(seconds)
}

/// Moves the data of a locked folder into a new subfolder, and returns the subfolder's path.
pub(crate) fn set_aside(folder: &Path, now_us: i64) -> io::Result<PathBuf> {
    let (unfinished, aside) = (folder.join(SETTING_ASIDE_DIR), aside_path(folder, "", now_us));
    fs::create_dir_all(&unfinished).map_err(|e| error_with_path(&unfinished, "cannot create", &e))?;
    move_data(folder, &unfinished)?;
    fs::rename(&unfinished, &aside).map_err(|e| error_with_path(&unfinished, "cannot rename", &e))?;
    sync_folder(folder)?;
    Ok(aside)
}

/// Completes an interrupted move of data files: setting the old data aside, or moving restored data into place. The
/// folder must be locked.
pub(crate) fn complete_pending_move(folder: &Path, now_us: i64) -> io::Result<()> {
    if folder.join(SETTING_ASIDE_DIR).is_dir() {
        set_aside(folder, now_us)?;
    }
    let restored = folder.join(RESTORED_DIR);
    if restored.is_dir() {
        move_data(&restored, folder)?;
        fs::remove_dir_all(&restored).map_err(|e| error_with_path(&restored, "cannot delete", &e))?;
        sync_folder(folder)?;
    }
    Ok(())
}

fn move_data(from: &Path, to: &Path) -> io::Result<()> {
    let sync = || sync_folder(to).and_then(|()| sync_folder(from));
    sync()?;
    for name in data_file_names(from)? {
        let path = from.join(&name);
        fs::rename(&path, to.join(&name)).map_err(|e| error_with_path(&path, "cannot move", &e))?;
    }
    sync()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_move_is_completed() {
        for (marker, target) in [(SETTING_ASIDE_DIR, "set-aside-5"), (RESTORED_DIR, "")] {
            let root = tempfile::tempdir().unwrap();
            let folder = root.path();
            for path in ["lost+found", "index", &format!("{marker}/log")] {
                fs::create_dir_all(folder.join(path)).unwrap();
            }
            complete_pending_move(folder, 5_000_000).unwrap();
            let mut names = data_file_names(&folder.join(target)).unwrap();
            names.sort();
            assert_eq!(names, ["index", "log"]);
            assert!(folder.join("lost+found").is_dir() && !folder.join(marker).exists());
        }
    }
}
