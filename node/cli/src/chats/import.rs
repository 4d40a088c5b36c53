//! `wiber chats import`: reads its file twice, so that it stores nothing of a file with a mistake.

use std::{
    fs::File,
    io::{self, Seek as _},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use wiber_api::words::count_with_noun;
use wiber_client::{Client, RoomError};
use wiber_import::{Entry, Plan, Steps};
use wiber_protocol::chat::import::{Imported, Step};

use super::spool::FileSpool;
use crate::{
    output::{print, warn},
    progress::Progress,
    publish::lines::Lines,
};

/// A warning names this many chats.
const NAMED_CHATS: usize = 10;
/// How often a request is made whose outcome stays unknown.
const ATTEMPTS: usize = 3;
/// Without `--dry-run`, the import stops after this many mistakes.
const NAMED_MISTAKES: u64 = 10;

/// Opens a file, or copies a pipe into a temporary one.
fn open(path: &Path) -> anyhow::Result<File> {
    let mut copy = tempfile::tempfile().context("cannot create a temporary file")?;
    let copied = if path.as_os_str() == "-" {
        io::copy(&mut io::stdin(), &mut copy)
    } else {
        let mut file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if file.metadata()?.is_file() {
            return Ok(file);
        }
        io::copy(&mut file, &mut copy)
    };
    copied.with_context(|| format!("cannot copy {} into a temporary file", path.display()))?;
    Ok(copy)
}

/// Plans the whole file, and names its first `most_mistakes`. `verb` is for the line of progress.
async fn read(
    mut file: &File,
    steps: &mut impl Steps,
    verb: &'static str,
    most_mistakes: u64,
) -> anyhow::Result<Plan> {
    file.rewind()?;
    let mut progress = Progress::new(Some(file.metadata()?.len())).with_verb(verb);
    let mut lines = Lines::read(file.try_clone()?, true).for_json();
    let spool = FileSpool::new().context("cannot create a temporary file")?;
    let mut plan = Plan::new(chrono::Utc::now().timestamp_millis(), Box::new(spool));
    let mut mistakes = 0;
    let reading = async {
        while let Some(batch) = lines.next().await.context("cannot read the file")? {
            for line in batch {
                let text = line.text.as_deref().map_err(|reason| anyhow!(*reason));
                match text.and_then(|text| plan.check(line.number, text.trim())) {
                    Ok(checked) => plan
                        .add(checked, steps)
                        .await
                        .with_context(|| format!("before line {}", line.number + 1))?,
                    Err(mistake) => {
                        ensure!(
                            mistakes < most_mistakes,
                            "the file has more mistakes; --dry-run names all of them"
                        );
                        progress.clear();
                        warn(&format!("line {}: {mistake:#}", line.number));
                        mistakes += 1;
                    }
                }
            }
            progress.show(plan.messages, lines.read_bytes());
        }
        if mistakes > 0 {
            bail!(
                "the file has {}",
                count_with_noun(mistakes, "mistake", "mistakes")
            );
        }
        plan.check_end()?;
        ensure!(lines.number() > 0, "the file is empty");
        plan.finish(steps).await
    };
    let result = reading.await;
    progress.clear();
    result.map(|()| plan)
}

struct Discarded;

impl Steps for Discarded {
    async fn add(&mut self, _: Step) -> anyhow::Result<()> {
        Ok(())
    }

    async fn end_entry(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

struct Requests<'a> {
    client: &'a Client,
    entry: Entry,
    done: Imported,
}

impl Steps for Requests<'_> {
    async fn add(&mut self, step: Step) -> anyhow::Result<()> {
        self.entry.push(step);
        if self.entry.is_full() {
            self.end_entry().await?;
        }
        Ok(())
    }

    async fn end_entry(&mut self) -> anyhow::Result<()> {
        let steps = self.entry.take();
        for attempt in (1..=ATTEMPTS).filter(|_| !steps.is_empty()) {
            match self.client.import_steps(steps.clone()).await {
                Err(RoomError::Unconfirmed(_)) if attempt < ATTEMPTS => {}
                result => {
                    let done = result?;
                    self.done.stored += done.stored;
                    self.done.skipped += done.skipped;
                    self.done.kept_chats.extend(done.kept_chats);
                    break;
                }
            }
        }
        Ok(())
    }
}

fn contents(plan: &Plan) -> String {
    let messages = count_with_noun(plan.messages, "message", "messages");
    format!(
        "{} with {messages}",
        count_with_noun(plan.chats(), "chat", "chats")
    )
}

fn warn_of_kept(chats: &[Arc<str>]) {
    if chats.is_empty() {
        return;
    }
    let more = if chats.len() > NAMED_CHATS { ", …" } else { "" };
    warn(&format!(
        "the import has changed nothing in {} that existed already: {}{more}. To replace a chat, delete its topic first",
        count_with_noun(chats.len() as u64, "chat", "chats"),
        chats[..chats.len().min(NAMED_CHATS)].join(", ")
    ));
}

pub(super) async fn dry_run(path: &Path) -> anyhow::Result<()> {
    let plan = read(&open(path)?, &mut Discarded, "checked", u64::MAX).await?;
    print(&format!("the file has {}, and no mistake\n", contents(&plan))).map(drop)
}

pub(super) async fn run(client: &Client, path: &Path) -> anyhow::Result<()> {
    let file = open(path)?;
    read(&file, &mut Discarded, "checked", NAMED_MISTAKES)
        .await
        .context("nothing is imported")?;
    let mut requests = Requests {
        client,
        entry: Entry::default(),
        done: Imported::default(),
    };
    let plan = read(&file, &mut requests, "imported", 0).await;
    let plan =
        plan.context("the import has stopped; remove the cause, and run the command again to continue")?;
    let skipped = requests.done.skipped;
    let earlier = (skipped > 0).then(|| format!("; the cluster had passed the offsets of {skipped} of them"));
    warn_of_kept(&requests.done.kept_chats);
    print(&format!(
        "imported {}{}\n",
        contents(&plan),
        earlier.unwrap_or_default()
    ))
    .map(drop)
}
