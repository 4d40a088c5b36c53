//! `wiber backup`: stores a backup of a running cluster in a file.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use http_body_util::BodyExt as _;
use tokio::time::timeout;
use wiber_folder::backup;
use wiber_net::admin::{self, AdminResponse, StatusCode};
use wiber_protocol::config::NodeSpec;

use crate::{
    end::End,
    exit::{Interrupted, usage},
    exit_codes,
    nodes::{NodesOptions, OwnCluster},
    output::print,
    runtime,
};

/// Timeout for a node to begin a backup. The node waits up to ten seconds for a majority.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for each part of a backup.
const PART_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber backup monday.wiber\n  wiber backup - | zstd > monday.wiber.zst\n\n",
    exit_codes!("if the backup is complete", "if not")
))]
pub(crate) struct BackupOptions {
    /// The file to write; `-` writes to stdout. An existing file is replaced when the backup is complete
    file: PathBuf,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &BackupOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    if options.file != Path::new("-") {
        return store(&nodes, &options.file);
    }
    ensure!(
        !io::stdout().is_terminal(),
        usage("a backup is binary data: name a file, or send stdout to a file or a pipe")
    );
    runtime::block_on(download(&nodes, &mut io::stdout().lock()))
}

/// Writes the backup beside `path`, checks it, and then gives it its name. So an older backup is replaced only by a
/// complete one. If `path` is a link to a file, that file is replaced.
fn store(nodes: &[NodeSpec], path: &Path) -> anyhow::Result<()> {
    // Renaming would replace a device such as /dev/null.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        bail!(
            "{} is not a file; to write elsewhere, send stdout there: wiber backup - > …",
            path.display()
        );
    }
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let partial = target.with_added_extension("partial");
    let write = || -> anyhow::Result<_> {
        let header = runtime::block_on(async {
            let mut end = End::new().context("cannot wait for signals")?;
            // A backup contains all messages, so only its owner may read it.
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&partial)
                .with_context(|| format!("cannot create {}", partial.display()))?;
            let whole = async {
                download(nodes, &mut file).await?;
                let partial = partial.clone();
                let check = move || -> anyhow::Result<_> {
                    file.sync_all()?;
                    Ok(backup::check(&partial)?)
                };
                tokio::task::spawn_blocking(check).await?
            };
            let interrupted = || Interrupted("nothing was stored".to_owned());
            end.unless(whole).await.ok_or_else(interrupted)?
        })?;

        fs::rename(&partial, &target).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(header)
    };
    // An incomplete backup is useless. If it cannot be deleted, the next backup overwrites it.
    let header = write().inspect_err(|_| drop(fs::remove_file(&partial)))?;
    let size = fs::metadata(path)?.len();
    let line = format!(
        "stored cluster {} up to log entry {} in {} ({size} bytes)\n",
        header.cluster_id,
        header.last_index,
        path.display()
    );
    print(&line).map(drop)
}

/// Writes a backup from the first node of the cluster that can make one.
async fn download(nodes: &[NodeSpec], out: &mut impl Write) -> anyhow::Result<()> {
    let (own, mut reasons) = (OwnCluster::new(nodes), Vec::new());
    for node in nodes {
        match begin(node, &own).await {
            Ok(answer) => {
                return copy(answer, out)
                    .await
                    .with_context(|| format!("the backup from {}", node.id));
            }
            Err(error) => reasons.push(format!("{}: {error:#}", node.id)),
        }
    }
    bail!("no node makes a backup: {}", reasons.join("; "))
}

async fn begin(node: &NodeSpec, own: &OwnCluster) -> anyhow::Result<AdminResponse> {
    own.check(node).await?;
    let answer = admin::send(
        &node.host,
        node.admin_port(),
        admin::get("/backup"),
        BEGIN_TIMEOUT,
    )
    .await
    // The error's text already contains its source.
    .map_err(anyhow::Error::msg)?;
    match answer.response.status() {
        StatusCode::OK => Ok(answer),
        StatusCode::NOT_FOUND => bail!("this node has an older version, which makes no backups"),
        _ => {
            let reason = timeout(PART_TIMEOUT, answer.body()).await??;
            bail!("{}", String::from_utf8_lossy(&reason).trim())
        }
    }
}

async fn copy(answer: AdminResponse, out: &mut impl Write) -> anyhow::Result<()> {
    let AdminResponse {
        response,
        connection: _connection,
    } = answer;
    let mut body = response.into_body();
    while let Some(frame) = timeout(PART_TIMEOUT, body.frame())
        .await
        .context("stopped: the node is silent")?
    {
        let frame = frame.context("the connection was lost; if the node still runs, its log says why")?;
        if let Some(part) = frame.data_ref() {
            out.write_all(part).context("cannot be written")?;
        }
    }
    out.flush().context("cannot be written")
}
