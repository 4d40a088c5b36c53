//! Finds the cluster to connect to when the command line does not specify one.

use std::{
    env,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use wiber_protocol::address;

use super::{
    Source,
    running::{self, RunningCluster},
};

/// The configuration file in the current folder. It is also the default of the node and of the gateway.
pub(crate) const DEFAULT_CONFIG: &str = "config/cluster.yaml";
/// The configuration file of the Debian package.
pub(crate) const SYSTEM_CONFIG: &str = "/etc/wiber/cluster.yaml";

/// Returns the file that `WIBER_CONFIG` names. An empty variable counts as not set.
pub(crate) fn config_from_environment() -> Option<PathBuf> {
    env::var_os("WIBER_CONFIG")
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

/// Returns the configuration file in the current folder. If the user has no permission to read the folder, returns
/// `None` instead of failing. That is common with `sudo -u`, which keeps the caller's current folder.
pub(crate) fn config_in_current_folder() -> Option<PathBuf> {
    [DEFAULT_CONFIG, "cluster.yaml"]
        .into_iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
}

pub(super) fn find() -> anyhow::Result<Source> {
    if let Some(addresses) = env::var_os("WIBER_ADDR").filter(|text| !text.is_empty()) {
        let nodes = address::parse_list(&addresses.to_string_lossy()).context("WIBER_ADDR")?;
        return Ok(Source::Addresses(nodes));
    }
    if let Some(path) = config_from_environment() {
        if !may_exist(&path) {
            bail!("WIBER_CONFIG names {}, which does not exist", path.display());
        }
        return Ok(Source::File(path));
    }
    // If the current folder was deleted, use an empty path. An empty path matches no cluster's folder.
    let here = env::current_dir().unwrap_or_default();
    let running = running::list();
    // Prefer a `wiber up` that runs in the current folder, because it may use a configuration file other than the default
    // one.
    if let Some(path) = config_in_current_folder().filter(|_| running.iter().all(|up| up.folder != here)) {
        return Ok(Source::File(path));
    }
    choose_local_cluster(&running, &here, Path::new(SYSTEM_CONFIG))
}

/// Chooses a cluster on this machine. The first choice is a `wiber up` that was started in `here` or in the nearest
/// parent folder. The second is any `wiber up`, if only one is running. The last is the system's cluster.
fn choose_local_cluster(running: &[RunningCluster], here: &Path, system: &Path) -> anyhow::Result<Source> {
    let nearest = here
        .ancestors()
        .find(|folder| running.iter().any(|up| up.folder == *folder));
    let candidates = running
        .iter()
        .filter(|up| nearest.is_none_or(|folder| up.folder == folder));
    match &candidates.collect::<Vec<_>>()[..] {
        [only] => Ok(Source::Up((*only).clone())),
        [] if may_exist(system) => Ok(Source::File(system.to_owned())),
        [] => bail!(
            "found no cluster: WIBER_ADDR and WIBER_CONFIG are not set, this folder has no {DEFAULT_CONFIG}, no `wiber up` \
             of this user is running, and there is no {}; start a cluster with `wiber up`, or name one with --addr or --config",
            system.display()
        ),
        several => {
            let option = |up: &&RunningCluster| format!("--config {}", up.config.display());
            let options: Vec<_> = several.iter().map(option).collect();
            bail!(
                "`wiber up` runs {} clusters; choose one with {}",
                several.len(),
                options.join(" or ")
            )
        }
    }
}

/// Returns whether the file exists. Also returns true if permissions hide the file. The caller then tries to read it,
/// and reports the permission error.
fn may_exist(path: &Path) -> bool {
    !path
        .metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_running_cluster_comes_before_the_only_one_and_the_systems() {
        let system = tempfile::NamedTempFile::new().unwrap();
        let path = system.path().to_owned();
        let found = |folders: &[&str], here: &str| {
            let up = |folder: &&str| RunningCluster {
                pid: 1,
                folder: folder.into(),
                config: Path::new(folder).join("c"),
                data_root: PathBuf::new(),
            };
            match choose_local_cluster(
                &folders.iter().map(up).collect::<Vec<_>>(),
                Path::new(here),
                &path,
            ) {
                Ok(source) => source.file().unwrap().display().to_string(),
                Err(error) => error.to_string(),
            }
        };
        assert_eq!(found(&["/a"], "/x"), "/a/c");
        assert_eq!(found(&["/a", "/a/b", "/d"], "/a/b/x"), "/a/b/c");
        assert!(found(&["/a", "/b"], "/x").ends_with("--config /a/c or --config /b/c"));
        assert_eq!(found(&[], "/x"), path.display().to_string());
        drop(system);
        assert!(found(&[], "/x").starts_with("found no cluster: WIBER_ADDR"));
    }
}
