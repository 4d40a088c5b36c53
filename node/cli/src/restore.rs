//! `wiber restore`: creates a new cluster from a backup. `restore/topics.rs` restores single topics.

mod gap;
mod safeguards;
mod spool;
mod target;
mod topics;

use std::{
    fmt::Write as _,
    path::PathBuf,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use clap::Args;
use wiber_folder::{
    data_dir::IDENTITY_FILE,
    restore::{self, Backup, ExistingDataPolicy},
};
use wiber_protocol::config::{ClusterConfig, NodeSpec};

use self::gap::Gap;
use crate::{
    backup::{self, AnyBackup, ProxyOptions, Until},
    exit::usage_error,
    exit_codes,
    nodes::{self, NodesOptions},
    output::print,
    topic, units, when,
};

/// The data root of the Debian package and of the container.
const SYSTEM_DATA_ROOT: &str = "/var/lib/wiber";

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "With --topic, the cluster keeps running. The topic arrives with its groups paused.\n\
     Without it, run the command on the machine of the node that gets the data. No node of the configuration may run with data.\n\n\
     Examples:\n  wiber restore s3://backups/wiber --at '2026-11-27 14:38'\n  wiber restore monday.wiber --replace\n  zstd -dc monday.wiber.zst | wiber restore -\n  \
     wiber restore s3://backups/wiber --at 10m --topic mails\n\n",
    exit_codes!("if the node is ready to start, or the topics are back", "if not")
))]
pub(crate) struct RestoreOptions {
    /// A file that `wiber backup` wrote, `-` for stdin, or the folder or `s3://bucket/prefix` of `wiber backup --follow`
    #[arg(value_name = "PLACE")]
    file: PathBuf,
    /// Restore the cluster as it was at this time, such as '2026-11-27 14:38:30' or 10m [default: the newest moment]
    #[arg(long, value_name = "TIME", value_parser = when::parse_since, allow_hyphen_values = true, conflicts_with = "before_entry")]
    at: Option<i64>,
    /// Restore the log up to the entry before this one
    #[arg(long, value_name = "N")]
    before_entry: Option<u64>,
    /// Bring only this topic or queue back, into the running cluster; may be repeated
    #[arg(long = "topic", visible_alias = "queue", value_name = "NAME", value_parser = topic::topic_name, conflicts_with = "id", help_heading = "For single topics")]
    topics: Vec<String>,
    /// The name that the topic gets; one for each --topic [default: its old name]
    #[arg(long = "as", value_name = "NAME", value_parser = topic::topic_name, requires = "topics", help_heading = "For single topics")]
    names: Vec<String>,
    /// Folder that contains the nodes' data folders [default: ./.data, or /var/lib/wiber with /etc/wiber/cluster.yaml]
    #[arg(
        long,
        env = "NODE_DATA_ROOT",
        value_name = "FOLDER",
        help_heading = "For a new cluster"
    )]
    data_root: Option<PathBuf>,
    /// The node that gets the data; the others copy it [default: the first node that has a folder in the data root, or else the
    /// first one]
    #[arg(long, help_heading = "For a new cluster")]
    id: Option<String>,
    /// Move this machine's existing node data aside, once the backup is verified; nothing is deleted. With --topic,
    /// delete the existing topic of that name and its dead letters
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    proxy: ProxyOptions,
    #[command(flatten)]
    nodes: NodesOptions,
}

impl RestoreOptions {
    fn until(&self) -> Until {
        (self.at.map(Until::Time))
            .or(self.before_entry.map(Until::BeforeEntry))
            .unwrap_or(Until::End)
    }

    fn place_name(&self) -> String {
        if backup::is_stdio(&self.file) {
            "stdin".to_owned()
        } else {
            self.file.display().to_string()
        }
    }

    fn config(&self) -> PathBuf {
        let named = self.nodes.config.clone().or_else(nodes::config_from_environment);
        let of_package = || Some(PathBuf::from(nodes::SYSTEM_CONFIG)).filter(|path| path.exists());
        named
            .or_else(nodes::config_in_current_folder)
            .or_else(of_package)
            .unwrap_or_else(|| nodes::DEFAULT_CONFIG.into())
    }

    fn data_root(&self) -> PathBuf {
        let default = if self.config().as_os_str() == nodes::SYSTEM_CONFIG {
            SYSTEM_DATA_ROOT
        } else {
            nodes::DEFAULT_DATA_ROOT
        };
        self.data_root.clone().unwrap_or(default.into())
    }
}

pub(crate) fn run(options: &RestoreOptions) -> anyhow::Result<()> {
    if !options.topics.is_empty() {
        return topics::run(options);
    }
    anyhow::ensure!(
        options.nodes.addr.is_empty(),
        usage_error("--addr needs --topic; a new cluster needs its configuration file")
    );
    let (config, own) = read_config(options).map_err(usage_error)?;
    check_data_root(options, &config, &own).map_err(usage_error)?;
    restore_to(options, &config, &own)
}

/// Returns whether the node `own` was only guessed: `--id` is not given, and the data root has no folder for that node.
fn is_guessed(options: &RestoreOptions, own: &NodeSpec) -> bool {
    options.id.is_none() && !options.data_root().join(&own.id).is_dir()
}

/// Fails if the given data root looks like one node's data folder instead of the parent of such folders. No node would
/// find the data that is restored there.
fn check_data_root(options: &RestoreOptions, config: &ClusterConfig, own: &NodeSpec) -> anyhow::Result<()> {
    let root = options.data_root();
    let path = root.display();
    anyhow::ensure!(
        !root.join(IDENTITY_FILE).exists() || root.join(&own.id).join(IDENTITY_FILE).exists(),
        "--data-root: {path} is the data folder of one node; name the folder above it, as for wiber-node"
    );
    // A data root named after another node is probably that node's data folder, given by mistake. But such a name can
    // be valid: /data/n1 can contain the node folder /data/n1/n1. So reject it only if the node `own` was merely
    // guessed.
    let namesake = config
        .nodes
        .iter()
        .find(|node| node.id != own.id && root.ends_with(&node.id));
    if let Some(NodeSpec { id, .. }) = namesake.filter(|_| is_guessed(options, own)) {
        anyhow::bail!(
            "--data-root: {path} seems to be the data folder of {id}; use the same --data-root as for wiber-node, and add --id {id}"
        );
    }
    Ok(())
}

fn read_config(options: &RestoreOptions) -> anyhow::Result<(ClusterConfig, NodeSpec)> {
    let file = options.config();
    let (config, path) = (nodes::read_config(&file)?.cluster(), file.display());
    let has_folder = |node: &&NodeSpec| options.data_root().join(&node.id).is_dir();
    // Without `--id`, guess which node should receive the restored data. A wrong guess is harmless, because whichever
    // node starts on this volume adopts the data. See `wiber_folder::unstarted`.
    let guess = config.nodes.iter().find(has_folder).or(config.nodes.first());
    let own = match &options.id {
        Some(id) => config
            .node(id)
            .with_context(|| format!("--id: {path} has no node `{id}`"))?,
        None => guess.context("there is no node")?,
    };
    let own = own.clone();
    Ok((config, own))
}

/// Calls `restore` with the backup plus one extra log entry. That entry stores the gap: how much time has passed since
/// the backup.
fn with_gap<T>(
    backup: AnyBackup<'_>,
    restore: impl FnOnce(AnyBackup<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<(T, Gap)> {
    let (mut gap, mut rest) = (Gap::from_backup(&backup)?, Some(backup.entries));
    let entries = &mut std::iter::from_fn(|| match rest.as_mut()?.next() {
        Some(entry) => Some(entry.and_then(|entry| gap.observe_entry(&entry).map(|()| entry))),
        None => rest.take().and(gap.entry()).map(Ok),
    });
    let Backup {
        snapshot,
        log_format,
        cut,
        kind,
        ..
    } = backup;
    Ok((
        restore(Backup {
            snapshot,
            log_format,
            cut,
            kind,
            entries,
        })?,
        gap,
    ))
}

fn restored_moment_text(time_us: Option<i64>, gap: &Gap) -> String {
    time_us.map_or_else(
        || format!("up to log entry {}", gap.last.map_or(0, |last| last.index)),
        |us| format!("of {}", backup::time_text(us)),
    )
}

fn gap_line(gap: &Gap) -> String {
    let ms = gap.until_now_ms();
    let unit_ms = [86_400_000, 3_600_000, 60_000]
        .into_iter()
        .find(|unit_ms| ms >= 3 * unit_ms);
    let span = units::exact_span(ms - ms % unit_ms.unwrap_or(1_000));
    if gap.entry().is_some() {
        format!("the {span} since then count against times to live and delays\n")
    } else {
        format!(
            "times to live and delays run {span} late, because the backup has log format {}\n",
            gap.format
        )
    }
}

fn restore_to(options: &RestoreOptions, config: &ClusterConfig, own: &NodeSpec) -> anyhow::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let now_us = i64::try_from(now.as_micros())?;
    let existing = if options.replace {
        ExistingDataPolicy::SetAside
    } else {
        ExistingDataPolicy::Refuse
    };
    let may_be_elsewhere = config.nodes.len() > 1 && is_guessed(options, own);
    let read = backup::read(&options.file, &options.proxy, options.until(), |backup| {
        with_gap(backup, |backup| {
            restore::restore(backup, own, config, &options.data_root(), existing, now_us)
        })
    });
    let ((restored, gap), time_us) =
        read.with_context(|| format!("cannot restore {}", options.place_name()))?;
    let start = |node: &NodeSpec| nodes::node_command(&node.id, &options.config(), &options.data_root());
    let mut text = format!(
        "restored the backup {} to {}, as the new cluster {}\n",
        restored_moment_text(time_us, &gap),
        restored.folder.display(),
        restored.cluster_id,
    );
    text += &gap_line(&gap);
    text += "later removals of users are undone, so their tokens work again: when the nodes run, repeat any later \
             `wiber users remove` and `wiber users erase` (docs/operate/recovery.md#removed-users)\n";
    text += "later deletions of messages, removals from rooms and blocks are undone, too\n";
    if may_be_elsewhere {
        writeln!(
            text,
            "if {} does not use this data root, repeat the command with --replace and the --id of a node that does",
            own.id
        )?;
    }
    for (id, place) in &restored.set_aside {
        writeln!(text, "the old data of {id} is in {}", place.display())?;
    }
    if nodes::read_config(&options.config())?
        .expected_cluster()
        .is_some()
    {
        writeln!(
            text,
            "set `cluster_id: \"{}\"` in every cluster.yaml",
            restored.cluster_id
        )?;
    }
    // If this restore moved no folder aside for a node, that node might run on another machine and still have its old
    // data there.
    let is_elsewhere = |node: &NodeSpec| restored.set_aside.iter().all(|(id, _)| *id != node.id);
    if options.data_root().as_os_str() == SYSTEM_DATA_ROOT {
        if options.replace
            && config
                .nodes
                .iter()
                .any(|node| node.id != own.id && is_elsewhere(node))
        {
            text += "start this machine first; on the others, run `wiber-node --rebuild --prepare` as docs/start/install.md says, or give them empty volumes\n";
            return print(&(text + &last_steps(options))).map(drop);
        }
        return print(
            &(text
                + "start the services or the containers as usual; the other nodes copy the data\n"
                + &last_steps(options)),
        )
        .map(drop);
    }
    text = format!("{text}start this node first:\n  {}\n", start(own));
    let others: Vec<String> = config
        .nodes
        .iter()
        .filter(|node| node.id != own.id)
        .map(|node| {
            format!(
                "  {}{}\n",
                start(node),
                if is_elsewhere(node) { " --rebuild" } else { "" }
            )
        })
        .collect();
    if !others.is_empty() {
        text += "then the others, which copy the data:\n";
        text += &others.concat();
    }
    print(&(text + &last_steps(options))).map(drop)
}

/// Returns the instructions for the user to follow after starting the nodes.
fn last_steps(options: &RestoreOptions) -> String {
    let config = nodes::quoted(&options.config().to_string_lossy());
    let mut text = format!(
        "wait for all nodes:\n  wiber status --wait --config {config}\n\
         the new cluster has no backup; start one in a new place, and keep the old backup until then:\n  \
         wiber backup --follow NEW_PLACE --config {config}\n"
    );
    if options.data_root().as_os_str() == SYSTEM_DATA_ROOT {
        text += "or, with the package, change the place in /etc/wiber/backup.env and run `systemctl restart wiber-backup`\n";
    }
    text
}
