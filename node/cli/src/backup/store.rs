//! The store of a continuous backup, also called its *place*: a folder or a bucket. Files are written atomically. All calls
//! block.

use std::{
    fmt,
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    thread,
};

use anyhow::Context as _;
use bytes::Bytes;
use wiber_folder::atomic_file::sync_folder;
use wiber_protocol::ids::ClusterId;

use super::{
    s3::{Bucket, FileMetadata, ProxyOptions, SHORT_RETRY_TIMEOUT},
    troubles::PermanentError,
};
use crate::exit::usage_error;

/// The extension that a file in a folder has while it is being written.
pub(super) const PARTIAL_EXTENSION: &str = "partial";
/// Reads are retried, because a network folder may fail for a moment.
const READ_ATTEMPTS: u32 = 5;

pub(crate) enum Store {
    Folder(PathBuf),
    Bucket(Box<Bucket>),
}

impl Store {
    /// Returns whether `place` names a store rather than a backup file.
    pub(crate) fn is_store_path(place: &Path) -> bool {
        place.is_dir() || place.to_string_lossy().contains("://")
    }

    pub(crate) fn open(place: &Path, proxy: &ProxyOptions) -> anyhow::Result<Self> {
        Ok(match place.to_string_lossy().split_once("://") {
            Some(("s3", rest)) => Self::Bucket(Box::new(Bucket::new(rest, proxy).map_err(usage_error)?)),
            Some(_) => anyhow::bail!(usage_error(
                "a place is a folder or s3://bucket/prefix; name the server in AWS_ENDPOINT_URL"
            )),
            None if place.starts_with("s3:") => {
                anyhow::bail!(usage_error(
                    "a bucket is named s3://bucket/prefix, with two slashes"
                ))
            }
            None => Self::Folder(place.to_owned()),
        })
    }

    /// Shortens the retries of each request to `SHORT_RETRY_TIMEOUT`. Use it if the caller reports errors and has its
    /// own retry loop.
    pub(super) fn with_short_retries(mut self) -> Self {
        if let Self::Bucket(bucket) = &mut self {
            bucket.patience = SHORT_RETRY_TIMEOUT;
        }
        self
    }

    /// Returns whether the store charges for requests and limits their rate.
    pub(super) fn is_metered(&self) -> bool {
        matches!(self, Self::Bucket(_))
    }

    pub(super) fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        let found = match self {
            Self::Folder(root) => read(&root.join(key)).map(|file| file.map(Bytes::from)),
            Self::Bucket(bucket) => bucket.get(key),
        };
        found.with_context(|| format!("cannot read {self}/{key}"))
    }

    pub(super) fn put(&self, key: &str, bytes: &Bytes) -> anyhow::Result<()> {
        let written = match self {
            Self::Folder(root) => write(&root.join(key), bytes).map_err(classify_io_error),
            Self::Bucket(bucket) => bucket.put(key, bytes),
        };
        written.with_context(|| format!("cannot write {self}/{key}"))
    }

    pub(super) fn delete(&self, key: &str) -> anyhow::Result<()> {
        let deleted = match self {
            Self::Folder(root) => {
                let path = root.join(key);
                let deleted = none_if_missing(fs::remove_file(&path)).map(drop);
                // Try to remove the folder of the base backup too. Ignore the error, because this fails until its last
                // file is deleted.
                drop(
                    path.parent()
                        .filter(|_| key.contains("/base/"))
                        .map(fs::remove_dir),
                );
                deleted
            }
            Self::Bucket(bucket) => bucket.delete(key),
        };
        deleted.with_context(|| format!("cannot delete {self}/{key}"))
    }

    /// Returns `(key, size)` for each file, in any order. Files that belong to no cluster may be left out.
    pub(super) fn list(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let mut all = Vec::new();
        let listed = match self {
            Self::Folder(root) => walk(root, "", &mut all).map(|()| all),
            Self::Bucket(bucket) => bucket.list(),
        };
        listed.with_context(|| format!("cannot list {self}"))
    }

    /// Returns the size and modification time of each file in `keys`, or `None` for a missing file. `keys` must be
    /// sorted. For a bucket, only one page of the listing is fetched, so the result can be shorter than `keys`.
    pub(super) fn sizes(&self, keys: &[&str]) -> anyhow::Result<Vec<Option<FileMetadata>>> {
        let sizes = match self {
            _ if keys.is_empty() => Ok(Vec::new()),
            Self::Folder(root) => {
                let about = |file: fs::Metadata| FileMetadata {
                    bytes: file.len(),
                    written_us: file
                        .mtime()
                        .saturating_mul(1_000_000)
                        .saturating_add(file.mtime_nsec() / 1_000),
                };
                let size = |key| none_if_missing(fs::metadata(root.join(key)).map(about));
                keys.iter().map(size).collect()
            }
            Self::Bucket(bucket) => bucket.sizes(keys),
        };
        sizes.with_context(|| format!("cannot list {self}"))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(root) => f.write_str(root.to_string_lossy().trim_end_matches('/')),
            Self::Bucket(bucket) => f.write_str(&bucket.name),
        }
    }
}

fn classify_io_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::NotADirectory | ErrorKind::ReadOnlyFilesystem => {
            PermanentError(error.to_string()).into()
        }
        _ => error.into(),
    }
}

fn none_if_missing<T>(result: io::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(classify_io_error),
    }
}

fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    for attempt in 1..READ_ATTEMPTS {
        match none_if_missing(fs::read(path)) {
            Err(error) if !error.is::<PermanentError>() => thread::sleep(attempt * super::PAUSE),
            read => return read,
        }
    }
    none_if_missing(fs::read(path))
}

/// Writes a file that only its owner may read, because a backup contains all messages.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let new: Vec<_> = folder.ancestors().take_while(|folder| !folder.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let partial = path.with_added_extension(format!("{}.{PARTIAL_EXTENSION}", std::process::id()));
    let written = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&partial);
    let written = written.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    // Remove the partial file after a failure. On a full disk, it would take the space that the next attempt needs.
    written
        .and_then(|()| fs::rename(&partial, path))
        .inspect_err(|_| drop(fs::remove_file(&partial)))?;
    let parents = new.into_iter().filter_map(Path::parent).chain([folder]);
    parents.filter(|folder| folder.is_dir()).try_for_each(sync_folder)
}

/// Lists a folder in the order of a bucket's listing. So the bases come before the pieces, and the listing has all
/// pieces that were stored before a listed base.
fn walk(root: &Path, prefix: &str, all: &mut Vec<(String, u64)>) -> anyhow::Result<()> {
    let entries = none_if_missing(fs::read_dir(root.join(prefix)))?;
    let mut entries: Vec<_> = entries.into_iter().flatten().collect::<io::Result<_>>()?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries {
        let key = format!("{prefix}{}", entry.file_name().to_string_lossy());
        match none_if_missing(fs::metadata(entry.path()))? {
            Some(about) if about.is_file() => all.push((key, about.len())),
            Some(_) if !prefix.is_empty() || key.parse::<ClusterId>().is_ok() => {
                walk(root, &(key + "/"), all)?;
            }
            _ => {}
        }
    }
    Ok(())
}
