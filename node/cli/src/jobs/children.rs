//! `wiber jobs children`: lists the child jobs that a job started in one `join` call, in the order in which it passed
//! them.

use anyhow::{Context as _, bail};
use clap::Args;
use wiber_client::{ChildJob, ChildPage, ChildQuery, Client, JobRecord, JobStatus, StepKind};
use wiber_protocol::jobs::{LISTED_JOBS, MAX_LISTED_JOBS};

use super::{
    filter::states,
    list::{MAX_LIMIT, cause, truncated_line},
    queue::QueueName,
    steps::format_child_counts,
};
use crate::{
    exit::one_line,
    format::print_json,
    grid::{Cell, Column},
    listing::Listing,
    output::{print, warn},
    topic,
};

#[derive(Clone, Debug, Args)]
pub(super) struct ChildrenOptions {
    #[command(flatten)]
    queue: QueueName,
    /// The parent's id
    #[arg(value_parser = topic::id)]
    id: String,
    /// The name of the join [default: the job's newest join]
    #[arg(value_parser = topic::name)]
    join: Option<String>,
    /// Only the children in this state
    #[arg(long, value_parser = states())]
    state: Option<JobStatus>,
    /// List up to this many children
    #[arg(short = 'n', long, value_name = "N", default_value_t = LISTED_JOBS, value_parser = clap::value_parser!(u64).range(1..=MAX_LIMIT))]
    limit: u64,
    /// Begin at this position
    #[arg(long, value_name = "POSITION", default_value_t = 0)]
    from: u64,
}

impl ChildrenOptions {
    pub(super) async fn run(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let (job, gone) = (client.job(&self.queue.name, &self.id), || {
            self.queue.job_not_found_text(&self.id)
        });
        let record = job
            .get()
            .await
            .map_err(|error| self.queue.explain(error))?
            .with_context(gone)?;
        let (job, join, mut all) = (
            job.with_serial(record.serial),
            self.selected_join(&record)?,
            ChildPage::default(),
        );
        all.next = Some(self.from);
        while let (Some(from), wanted @ 1..) =
            (all.next, self.limit.saturating_sub(all.children.len() as u64))
        {
            let query = ChildQuery {
                join: join.to_owned(),
                state: self.state,
                from,
                limit: Some(wanted.min(MAX_LISTED_JOBS)),
            };
            let page = job.children(&query).await?.with_context(gone)?;
            all.children.extend(page.children);
            (all.counts, all.next) = (page.counts, page.next);
        }
        if is_json {
            return print_json(&all);
        }
        CHILDREN.print(&all.children, false)?;
        print(&format!(
            "{}: {}\n",
            one_line(join),
            format_child_counts(all.counts)
        ))?;
        if let Some(next) = all.next {
            warn(&format!(
                "more children may follow: raise --limit, or add --from {next}"
            ));
        }
        Ok(())
    }

    fn selected_join<'a>(&self, job: &'a JobRecord) -> anyhow::Result<&'a str> {
        let joins = job.steps.iter().filter(|step| step.kind == StepKind::Join);
        let names: Vec<_> = joins.map(|join| join.name.as_str()).collect();
        match names
            .iter()
            .rfind(|name| self.join.as_ref().is_none_or(|wanted| wanted == **name))
        {
            Some(name) => Ok(name),
            None if names.is_empty() => bail!("the job {} has no children", self.id),
            None => bail!("the job {} has only these joins: {}", self.id, names.join(", ")),
        }
    }
}

const CHILDREN: Listing<ChildJob> = Listing {
    noun: "job",
    columns: &[
        Column::number("position"),
        Column::text("queue"),
        Column::text("id"),
        Column::text("state"),
        Column::text("name"),
        Column::text("result or error"),
    ],
    row,
};

fn row(child: &ChildJob) -> Vec<Cell> {
    let error = cause(child.error.as_deref(), child.error_kind.as_deref());
    vec![
        Cell::new(child.position.to_string()),
        Cell::value_or_dash(child.queue.as_deref(), one_line),
        Cell::value_or_dash(child.id.as_deref(), one_line),
        Cell::new(child.state.word()),
        Cell::value_or_dash(child.name.as_deref(), one_line),
        Cell::value_or_dash(
            child
                .result
                .as_deref()
                .or(error.as_deref())
                .or(child.result_missing.as_deref()),
            truncated_line,
        ),
    ]
}
