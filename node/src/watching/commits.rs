//! Logs a line for each commit while the cluster is quiet, and a summary while it is busy. No line has a message's body.

use std::time::Duration;

use tokio::time::sleep;
use wiber_broker::Report;
use wiber_protocol::log_page::EntrySummary;

/// More entries than this within [`PAUSE`] get one summary.
const MAX_LINES: u64 = 6;
const PAUSE: Duration = Duration::from_millis(300);
const SUMMARY_PERIOD: Duration = Duration::from_secs(2);

pub(super) async fn log_commits(report: Report) {
    let (mut progress, mut logged) = (report.progress(), None);
    while progress.changed().await.is_ok() {
        let Some(newest) = report.commit_index() else {
            continue;
        };
        // A restarted node does not repeat its earlier commits.
        let start = if newest <= MAX_LINES { 0 } else { newest };
        let before = *logged.get_or_insert(start);
        if newest > before + MAX_LINES {
            sleep(SUMMARY_PERIOD).await;
            let newest = report.commit_index().unwrap_or(newest);
            tracing::info!(target: "commits", "committed {} entries, {} to {newest}", newest - before, before + 1);
            logged = Some(newest);
        } else if newest > before {
            match report.log_entries(before + 1..=newest).await {
                Ok(entries) => entries
                    .iter()
                    .for_each(|entry| tracing::info!(target: "commits", "{}", describe(entry))),
                Err(error) => {
                    tracing::info!(target: "commits", "committed up to entry {newest}, which cannot be read: {error}");
                }
            }
            logged = Some(newest);
            sleep(PAUSE).await;
        }
    }
}

fn describe(entry: &EntrySummary) -> String {
    let topic = entry
        .topic
        .as_ref()
        .map(|topic| format!(" in {}", topic.escape_debug()));
    let first = entry.detail.as_deref().unwrap_or("a message");
    let more = match entry.records {
        2.. if entry.kind == "records" => format!(", and {} more", entry.records - 1),
        _ => String::new(),
    };
    format!(
        "committed entry {} of term {}: {first}{}{more}",
        entry.index,
        entry.term,
        topic.unwrap_or_default()
    )
}
