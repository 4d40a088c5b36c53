//! `wiber backup`: stores a backup of a running cluster in a file, or keeps a continuous one in a folder or a bucket.

mod bases;
mod catalog;
mod chain;
mod claim;
mod copies;
mod expiry;
mod follow;
mod inspect;
mod merge;
mod nodes;
mod progress;
mod prune;
mod read;
mod roster;
mod s3;
mod scrub;
mod scrubber;
mod store;
mod stored;
mod troubles;
mod upkeep;
mod watch;

use std::{
    fs::{self, File},
    io::{self, BufReader, IsTerminal as _, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use chrono::{DateTime, Utc};
use clap::{ArgGroup, Args};
use wiber_folder::{backup, restore::Backup};
use wiber_protocol::{config::NodeSpec, entry::Entry, status::BackupEvent};

use self::{catalog::Catalog, read::BadBase, roster::Roster, store::Store};
pub(crate) use self::{read::Until, s3::ProxyOptions};
use crate::{
    end::ShutdownSignals,
    exit::{Interrupted, usage_error},
    exit_codes,
    nodes::NodesOptions,
    output::{print, warn},
    runtime, when,
};

const PAUSE: Duration = Duration::from_millis(250);
const DEFAULT_KEEP: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("mode")), after_help = concat!(
    "For s3://, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.\nOr set AWS_PROFILE to a profile with keys or a credential_process.\n\n\
     Examples:\n  wiber backup --follow s3://backups/wiber\n  wiber backup --verify s3://backups/wiber\n  \
     wiber backup monday.wiber\n  wiber backup - | zstd > monday.wiber.zst\n\n",
    exit_codes!("if the backup is complete, and for --follow after Ctrl-C", "if not")
))]
#[expect(clippy::struct_excessive_bools, reason = "they are flags of the command line")]
pub(crate) struct BackupOptions {
    /// The file to write; `-` writes to stdout. An existing file is replaced when the backup is complete. With --follow,
    /// --list or --verify: a folder or `s3://bucket/prefix`
    #[arg(
        required_unless_present = "forget",
        conflicts_with = "forget",
        value_name = "PLACE"
    )]
    file: Option<PathBuf>,
    /// Keep storing every change, until Ctrl-C
    #[arg(long, group = "mode")]
    follow: bool,
    /// How far back --follow keeps every moment, such as 12h [default: 7d]
    #[arg(long, value_name = "SPAN", value_parser = when::span_ms)]
    keep: Option<u64>,
    /// Show which moments a backup can restore
    #[arg(long, group = "mode")]
    list: bool,
    /// Read a whole backup, as a restore would
    #[arg(long, group = "mode")]
    verify: bool,
    /// Tell the nodes that no more backups will be taken, so that they stop reporting the last backup's age
    #[arg(long, group = "mode")]
    forget: bool,
    #[command(flatten)]
    proxy: ProxyOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &BackupOptions) -> anyhow::Result<()> {
    ensure!(
        options.follow || options.keep.is_none(),
        usage_error("--keep needs --follow")
    );
    let Some(place) = &options.file else {
        return options.nodes.run(async |nodes| {
            let failures =
                nodes::report_to_all(nodes, nodes::cluster_id(nodes).await?, BackupEvent::Ended).await;
            ensure!(
                failures.is_empty(),
                "not every node was told: {}",
                failures.join("; ")
            );
            print("the nodes expect no more backups\n").map(drop)
        });
    };
    if options.list {
        return inspect::list(place, &options.proxy);
    }
    if options.verify {
        return inspect::verify(place, &options.proxy);
    }
    let nodes = options.nodes.resolve()?;
    if options.follow {
        ensure!(
            !is_stdio(place),
            usage_error("--follow needs a folder or s3://bucket/prefix")
        );
        let keep = options.keep.map_or(DEFAULT_KEEP, Duration::from_millis);
        ensure!(
            keep >= Duration::from_secs(1),
            usage_error("--keep must be at least 1s")
        );
        let store = Store::open(place, &options.proxy)?.with_short_retries();
        return follow::run(Roster::new(nodes, options.nodes.clone()), store, keep);
    }
    ensure!(
        !place.to_string_lossy().starts_with("s3://"),
        usage_error("a bucket takes only a continuous backup: add --follow")
    );
    if !is_stdio(place) {
        return store(&nodes, place);
    }
    ensure!(
        !io::stdout().is_terminal(),
        usage_error("a backup is binary data: name a file, or send stdout to a file or a pipe")
    );
    crate::output::close_stdout_to_others();
    runtime::block_on(async {
        let header = download(&nodes, &mut io::stdout().lock()).await?;
        report_backup_time(&nodes, &header).await;
        Ok(())
    })
}

/// Returns whether `file` stands for stdin or stdout.
pub(crate) fn is_stdio(file: &Path) -> bool {
    file == Path::new("-")
}

pub(crate) fn time_text(us: i64) -> String {
    let time = DateTime::from_timestamp_micros(us).unwrap_or_default();
    time.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

fn open_file(file: &Path) -> anyhow::Result<backup::Reader<impl Read + use<>>> {
    let input: Box<dyn Read> = if is_stdio(file) {
        ensure!(
            !io::stdin().is_terminal(),
            usage_error("a backup is binary data: name a file, or send it to stdin")
        );
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file)?)
    };
    Ok(backup::Reader::new(BufReader::with_capacity(1 << 20, input))?)
}

pub(crate) type AnyBackup<'a> = Backup<&'a mut dyn Iterator<Item = anyhow::Result<Entry>>>;

/// Calls `restore` with the backup's contents up to `until`. If a base is damaged, tries again from an
/// earlier base. Returns the result of `restore`, and the time of the restored moment if that time is known.
pub(crate) fn read<T>(
    place: &Path,
    proxy: &ProxyOptions,
    until: Until,
    restore: impl Fn(AnyBackup<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<(T, Option<i64>)> {
    fn call_restore<T>(
        mut backup: Backup<impl Iterator<Item = anyhow::Result<Entry>>>,
        restore: impl Fn(AnyBackup<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        restore(Backup {
            snapshot: backup.snapshot,
            log_format: backup.log_format,
            cut: backup.cut,
            kind: backup.kind,
            entries: &mut backup.entries,
        })
    }
    if !Store::is_store_path(place) {
        let file = open_file(place)?;
        let time_us = match until {
            Until::End => Some(file.header.made_at_us),
            Until::Time(us) => Some(us),
            Until::BeforeEntry(_) => None,
        };
        return Ok((
            call_restore(read::backup_from_file(file, until)?, restore)?,
            time_us,
        ));
    }
    let store = Store::open(place, proxy)?;
    let catalog = Catalog::read_existing(&store)?;
    if catalog.extent.newest.is_none() && until == Until::End {
        warn(&format!(
            "{store}/{} does not say where the backup ends, so its newest pieces may be missing",
            catalog::HEAD
        ));
    }
    let until = match until {
        Until::Time(us)
            if us <= Utc::now().timestamp_micros()
                && let Some(end_us) = catalog.idle_since(us) =>
        {
            warn(&format!(
                "{store} has no change after {}, so that moment is restored",
                time_text(end_us)
            ));
            Until::End
        }
        until => until,
    };
    let (bases, time_us) = catalog.bases_for(until)?;
    for (at, base) in bases.iter().enumerate() {
        let backup = read::backup_from_base(&store, &catalog, *base, until).map_err(Into::into);
        match backup.and_then(|backup| call_restore(backup, &restore)) {
            Err(error) if error.is::<BadBase>() && at + 1 < bases.len() => {
                warn(&format!("{error:#}; trying another base"));
            }
            restored => return Ok((restored?, time_us)),
        }
    }
    bail!("it has no base for that moment")
}

/// Reports the time of a backup file to the nodes.
async fn report_backup_time(nodes: &[NodeSpec], header: &backup::Header) {
    let event = BackupEvent::Stored {
        time_us: header.made_at_us,
    };
    // Ignore failures. The backup is valid even if no node accepts the report, for example because the nodes run an earlier
    // release.
    drop(nodes::report_to_all(nodes, header.cluster_id, event).await);
}

/// Writes the backup to a temporary file beside `path`, checks it, and then renames it to `path`. So an incomplete
/// backup never replaces an older backup. If `path` is a link, the file that it points to is replaced.
fn store(nodes: &[NodeSpec], path: &Path) -> anyhow::Result<()> {
    // Check for a path that is not a regular file, because renaming would replace a device such as /dev/null.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        bail!(
            "{} is not a file; to write elsewhere, send stdout there: wiber backup - > …, or add --follow",
            path.display()
        );
    }
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let partial = target.with_added_extension("partial");
    let write = || -> anyhow::Result<_> {
        let header = runtime::block_on(async {
            let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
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
            end.run_until_signal(whole).await.ok_or_else(interrupted)?
        })?;

        fs::rename(&partial, &target).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(header)
    };
    // An incomplete backup is useless. If it cannot be deleted, the next backup overwrites it.
    let header = write().inspect_err(|_| drop(fs::remove_file(&partial)))?;
    runtime::block_on(async {
        report_backup_time(nodes, &header).await;
        Ok(())
    })?;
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
async fn download(nodes: &[NodeSpec], out: &mut impl Write) -> anyhow::Result<backup::Header> {
    let (mut download, mut start) = (nodes::Download::begin(nodes).await?, Vec::new());
    while let Some(part) = download.next_chunk().await? {
        start.extend(part.iter().take(backup::HEADER_BYTES - start.len()));
        out.write_all(&part).context("the backup cannot be written")?;
    }
    out.flush().context("the backup cannot be written")?;
    Ok(backup::Header::decode(start.into())?.0)
}
