//! Imports the lines of one call, as `wiber chats import` does with a file.

use std::collections::VecDeque;

use wiber_import::{Entry, Plan, Steps};
use wiber_protocol::chat::import::{ImportLines, ImportMistake, ImportSummary, Step};

use super::{CallError, Calls, NotStored};
use crate::platform::pauses::yield_if_slice_used;

/// With more, and 20 ms between the nodes, a client would give up its attempt. Most chats take one, for their place in the
/// lists.
const MAX_COMMITS: usize = 40;

#[derive(Default)]
struct Entries {
    complete: Vec<Vec<Step>>,
    current: Entry,
    commits: usize,
}

impl Steps for Entries {
    async fn add(&mut self, step: Step) -> anyhow::Result<()> {
        yield_if_slice_used().await;
        self.current.push(step);
        if self.current.is_full() {
            self.end_entry().await?;
        }
        Ok(())
    }

    async fn end_entry(&mut self) -> anyhow::Result<()> {
        self.commits += self.current.commits();
        anyhow::ensure!(
            self.commits <= MAX_COMMITS,
            "one call imports about 30 chats, or fewer if their offsets have long gaps; pass fewer, or use `wiber chats import`"
        );
        let steps = self.current.take();
        self.complete.extend((!steps.is_empty()).then_some(steps));
        Ok(())
    }
}

async fn plan(lines: &[String], now_ms: i64, entries: &mut Entries) -> anyhow::Result<ImportSummary> {
    let mut plan = Plan::new(now_ms, Box::new(VecDeque::new()));
    let mut summary = ImportSummary::default();
    let mut note = |line, mistake: anyhow::Error| {
        let cause = format!("{mistake:#}");
        summary.mistakes.push(ImportMistake { line, cause });
    };
    for (number, line) in (1..).zip(lines) {
        yield_if_slice_used().await;
        let text = line.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            continue;
        }
        match plan.check(number, text) {
            Ok(checked) => plan.add(checked, entries).await?,
            Err(mistake) => note(number, mistake),
        }
    }
    if let Err(mistake) = plan.check_end() {
        note(lines.len() as u64, mistake);
    }
    plan.finish(entries).await?;
    summary.chats = plan.chats();
    summary.messages = plan.messages;
    Ok(summary)
}

impl Calls {
    pub(super) async fn import_lines(&self, import: ImportLines) -> Result<ImportSummary, CallError> {
        let now_ms = self.session.broker.stamper().moment().corrected_us / 1_000;
        let mut entries = Entries::default();
        let planned = plan(&import.lines, now_ms, &mut entries).await;
        let mut summary = planned.map_err(|error| NotStored::Refused(format!("{error:#}")))?;
        if import.is_dry_run {
            return Ok(summary);
        } else if let [ImportMistake { line, cause }, others @ ..] = &*summary.mistakes {
            let hint = if others.is_empty() {
                ""
            } else {
                ". A dry run names the other mistakes"
            };
            return Err(
                NotStored::Refused(format!("nothing is imported: line {line}: {cause}{hint}")).into(),
            );
        }
        for steps in &entries.complete {
            if let Err(refusal) = self.authorize_import(steps).await {
                let action = ("import chats", &*steps[0].channel, "");
                return self.audited(action, async { Err(refusal) }).await;
            }
        }
        for steps in entries.complete {
            let done = self.import(steps).await?;
            summary.skipped += done.skipped;
            summary
                .kept
                .extend(done.kept_chats.iter().map(ToString::to_string));
        }
        Ok(summary)
    }
}
