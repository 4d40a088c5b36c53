//! Stores the token of each role in a file of the data root. Only the file's owner can read it (mode 0600).

use std::{
    fs,
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;
use wiber_api::role::UserRole;

/// The allowed lengths of a token. Users may write their own token into a file.
const TOKEN_LENGTH_RANGE: std::ops::RangeInclusive<usize> = 32..=256;

/// An error of a token's file. Its text never contains the token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("there is no token file {}; check --data-root, or start the gateway to create the file", .0.display())]
    Missing(PathBuf),
    #[error("{} must contain one token of 32 to 256 letters, digits, `-` and `_`; make a new one with --replace-token", .0.display())]
    Invalid(PathBuf),
    #[error("cannot use the token file {}: {source}; check --data-root and its permissions", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The file with the token of one role.
pub(super) struct TokenFile<'a> {
    data_root: &'a Path,
    path: PathBuf,
}

impl<'a> TokenFile<'a> {
    pub(super) fn new(data_root: &'a Path, role: UserRole) -> Self {
        // The name cannot collide with a node's folder, because node ids have no dot.
        let path = data_root.join(format!("{}.token", role.name()));
        Self { data_root, path }
    }

    pub(super) fn read(&self) -> Result<String, TokenError> {
        let bytes = fs::read(&self.path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => TokenError::Missing(self.path.clone()),
            _ => self.error(error),
        })?;
        let text = wiber_net::secrets::decode_text(&bytes);
        let token = text.trim();
        let is_plain = |sign: char| sign.is_ascii_alphanumeric() || matches!(sign, '-' | '_');
        if !TOKEN_LENGTH_RANGE.contains(&token.len()) || !token.chars().all(is_plain) {
            return Err(TokenError::Invalid(self.path.clone()));
        }
        Ok(token.to_owned())
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Stores a new token of 128 random bits. The file is replaced atomically, so a reader sees either the old token or
    /// the new token.
    pub(super) fn write_new(&self) -> Result<(), TokenError> {
        let write = || {
            fs::create_dir_all(self.data_root)?;
            // A temporary file has the mode 0600 from the start.
            let mut file = NamedTempFile::new_in(self.data_root)?;
            // Give the new file the old file's owner. If root replaces a token, the gateway's user must still be able
            // to read it.
            if let Ok(old) = fs::metadata(&self.path) {
                fchown(&file, Some(old.uid()), None)?;
            }
            // The default generator of `rand` is cryptographically secure and seeded by the system.
            writeln!(file, "{:032x}", rand::random::<u128>())?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            fs::File::open(self.data_root)?.sync_all()
        };
        write().map_err(|error| self.error(error))
    }

    fn error(&self, source: io::Error) -> TokenError {
        TokenError::Io {
            path: self.path.clone(),
            source,
        }
    }
}
