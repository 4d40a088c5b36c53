//! Reads and writes the files of `tls.dir`. A secret is never readable by other users, not even for a moment.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, chown},
    path::{Path, PathBuf},
};

use anyhow::Context as _;

pub(super) const SECRET_FILE_MODE: u32 = 0o600;
pub(super) const PUBLIC_FILE_MODE: u32 = 0o644;

/// A fully written file that still has its temporary name. `commit` renames it to `target`. Dropping this value without
/// a commit deletes the file.
pub(super) struct TempFile {
    pub(super) path: PathBuf,
    target: PathBuf,
}

impl TempFile {
    pub(super) fn write(target: &Path, text: &str, mode: u32) -> anyhow::Result<Self> {
        let draft = Self {
            path: target.with_added_extension(format!("{:08x}", rand::random::<u32>())),
            target: target.to_owned(),
        };
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&draft.path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().with_context(|| format!("cannot write {}", target.display()))?;
        Ok(draft)
    }

    /// Replaces the target by this file.
    pub(super) fn commit(self) -> anyhow::Result<()> {
        give_to_owner_of_folder(&self.path)?;
        copy_owner_and_mode(&self.path, &self.target)?;
        fs::rename(&self.path, &self.target)
            .with_context(|| format!("cannot write {}", self.target.display()))
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Ignore the error, because after a commit the temporary file no longer exists.
        drop(fs::remove_file(&self.path));
    }
}

/// Creates the folder if it is missing. A new folder gets a `.gitignore` that excludes the keys and passwords.
pub(super) fn create_dir(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    TempFile::write(&dir.join(".gitignore"), "*.key\n*.password\n", PUBLIC_FILE_MODE)?.commit()
}

/// Writes a secret of 256 random bits, as hexadecimal digits.
pub(crate) fn write_random(path: &Path) -> anyhow::Result<()> {
    let (high, low): (u128, u128) = rand::random();
    TempFile::write(path, &format!("{high:032x}{low:032x}\n"), SECRET_FILE_MODE)?.commit()
}

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    wiber_net::secrets::read_text(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Gives a file that root has made to the owner of its folder, which is the account of the service.
fn give_to_owner_of_folder(path: &Path) -> anyhow::Result<()> {
    let folder = path.parent().and_then(|folder| folder.metadata().ok());
    match folder.filter(|_| rustix::process::geteuid().is_root()) {
        Some(folder) => chown(path, Some(folder.uid()), Some(folder.gid()))
            .with_context(|| format!("cannot change the owner of {}", path.display())),
        None => Ok(()),
    }
}

/// Copies the owner and the mode of the file `old` to its replacement `new`, so that the service can read the new file
/// too.
pub(super) fn copy_owner_and_mode(new: &Path, old: &Path) -> anyhow::Result<()> {
    let Ok(before) = old.metadata() else { return Ok(()) };
    chown(new, Some(before.uid()), Some(before.gid()))
        .and_then(|()| fs::set_permissions(new, before.permissions()))
        .with_context(|| {
            format!(
                "cannot keep the owner of {}; run this command as that user, or as root",
                old.display()
            )
        })
}
