//! `wiber import --from`: copies streams from a running NATS server. The import only reads from that server, so the server's
//! clients can keep running.
//!
//! This file checks all streams, and `pass.rs` copies one stream. `wiber_protocol::import` has the steps on Wiber's side.

mod connection;
mod login;
mod messages;
mod pass;
mod snapshot;
mod source;
mod target;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, ensure};
use clap::Args;
use wiber_protocol::{config::NodeSpec, import::Step, quantity::exact_size};

use self::{
    connection::{Connection, Transient},
    login::Login,
    source::Source,
    target::Target,
};
use crate::output::{print, warn};

/// Maximum number of attempts to copy a stream while the source server keeps failing.
const MAX_PASS_ATTEMPTS: u32 = 8;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "From a NATS server")]
pub(crate) struct FromNatsOptions {
    /// Copy streams, buckets and object stores from this server: nats://[USER:PASSWORD@]HOST[:PORT], or tls://… The
    /// login can also be in `NATS_USER` and `NATS_PASSWORD`, or in `NATS_TOKEN`
    #[arg(long, value_name = "URL", value_delimiter = ',', conflicts_with = "id")]
    pub(crate) from: Vec<String>,
    /// Copy streams and consumers without this setting, which Wiber would refuse
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "from")]
    drop_setting: Vec<String>,
    /// A file with a JWT and its seed, or with the seed of an `NKey`
    #[arg(long, value_name = "FILE", env = "NATS_CREDS", hide_env_values = true)]
    nats_creds: Option<PathBuf>,
    /// Trust this CA instead of the system's
    #[arg(long, value_name = "FILE", env = "NATS_CA")]
    nats_ca: Option<PathBuf>,
    /// A client certificate
    #[arg(long, value_name = "FILE", env = "NATS_CERT", requires = "nats_key")]
    nats_cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "NATS_KEY",
        hide_env_values = true,
        requires = "nats_cert"
    )]
    nats_key: Option<PathBuf>,
    /// The domain of `JetStream`
    #[arg(long, value_name = "NAME", requires = "from")]
    nats_domain: Option<String>,
    /// The start of the subjects at which the user may get answers
    #[arg(long, value_name = "SUBJECT", default_value = "_INBOX")]
    nats_inbox: String,
}

pub(crate) async fn run(
    options: &FromNatsOptions,
    wanted: Vec<String>,
    nodes: &[NodeSpec],
) -> anyhow::Result<()> {
    let login = Login::new(options)?;
    let connect = async || anyhow::Ok(Source::new(Connection::open(&login).await?, options));
    let (mut source, target) = (connect().await?, Target::new(nodes));
    let streams = source.stream_names(wanted).await?;
    check(&mut source, &target, &streams).await?;
    let mut passes = Vec::new();
    for name in &streams {
        let mut attempt = 1;
        let done = loop {
            match pass::run(&mut source, &target, name).await {
                Err(error) if error.is::<Transient>() && attempt < MAX_PASS_ATTEMPTS => {
                    warn(&format!("{name}: {error:#}; trying again"));
                    tokio::time::sleep(Duration::from_secs(attempt.into())).await;
                    // If reconnecting fails, keep the old connection. The next attempt then fails on that connection,
                    // which triggers another reconnect.
                    (source, attempt) = (connect().await.unwrap_or(source), attempt + 1);
                }
                done => {
                    break done.with_context(|| {
                        format!("{name} is not complete; a repeat goes on where this ended")
                    })?;
                }
            }
        };
        print(&format!("{name}: {done}\n"))?;
        passes.push(done);
    }
    let mut has_changed = false;
    for done in &passes {
        has_changed = has_changed || done.origin.has_changed(&mut source).await?;
    }
    print(if has_changed {
        "the source is still in use: stop its clients, and run this command again before they switch\n"
    } else {
        "Wiber has everything that the source has now\n"
    })
    .map(drop)
}

/// Reports everything in the source that Wiber would refuse to import. Fails if anything is reported.
async fn check(source: &mut Source, target: &Target<'_>, streams: &[String]) -> anyhow::Result<()> {
    let (mut refusals, mut most_bytes, mut largest) = (0, 0, 0);
    for name in streams {
        let stream = source.stream(name, false).await?;
        let consumers = source.consumers(name).await?.durable;
        let step = Step::Check {
            config: stream.config.to_string(),
            consumers: consumers
                .iter()
                .map(|consumer| consumer.config.to_string())
                .collect(),
        };
        let answer = target.step(&stream, step).await?;
        for reason in answer.remarks.into_iter().chain(stream.size_limit_problem()) {
            warn(&format!("{name}: {reason}"));
            refusals += 1;
        }
        let own = stream.config["max_msg_size"].as_u64().unwrap_or(u64::MAX);
        (most_bytes, largest) = (
            answer.max_message_bytes,
            largest.max(own.min(source.max_payload())),
        );
    }
    if largest > most_bytes {
        warn(&format!(
            "the source takes messages of {}, and Wiber of {}: raise limits.max_message in cluster.yaml. The import stops at a larger message",
            exact_size(largest),
            exact_size(most_bytes)
        ));
    }
    ensure!(
        refusals == 0,
        "nothing was copied; remove these causes, or name only the other streams. --drop-setting NAME leaves out a refused setting"
    );
    Ok(())
}
