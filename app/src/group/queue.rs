//! The parts that a queue's page has in addition to those of a group's page:
//!
//! - the nine job states;
//! - the lookup of jobs by id and name;
//! - the settings that differ from the application's code.
//!
//! They are shown only if the cluster keeps the details of jobs.

mod address;
mod list;
mod tools;

use leptos::prelude::*;
use leptos_router::hooks::use_location;
use wiber_api::words::{percent_encode, rough_duration};
use wiber_protocol::{
    group_report::{GroupReport, TopicGroups},
    job::JobStatus,
    jobs::{Difference, Queue},
    progress::Harm,
    queue_list::{QueueCounts, QueueRow},
};

use self::address::Address;
use super::{
    Group,
    actions::Actions,
    jobs,
    tabs::{bar, tab},
};
use crate::{
    markup::{Markup, markup, markup_signal},
    pages,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    ui::{parts::text_if, sheet::anchor, values::exact_span},
};

/// The state that the components of a queue's board share.
#[derive(Clone, Copy)]
struct Board {
    group: Group,
    actions: Actions,
    counts: Memo<QueueCounts>,
    address: Memo<Address>,
}

impl Board {
    /// Returns the number of jobs in the listed states.
    fn count(self) -> u64 {
        let (listed, counts) = (self.address.read().state, self.counts.get());
        let states = JobStatus::ALL
            .iter()
            .filter(|state| listed.is_none_or(|of| of == **state));
        states.map(|state| counts.of(*state)).sum()
    }

    /// Returns true if loading the list could scan too many jobs. The page then does not reload the list every few
    /// seconds.
    fn is_expensive_to_load(self) -> bool {
        const MAX_REREAD_JOBS: u64 = 5_000;
        // Cancelled and lost jobs have no index of their own. Finding even a few of them means scanning all done jobs.
        let is_rare = matches!(
            self.address.read().state,
            Some(JobStatus::Cancelled | JobStatus::Lost)
        );
        (is_rare && self.counts.get().done > MAX_REREAD_JOBS)
            || (self.address.read().is_filtered() && self.count() > MAX_REREAD_JOBS)
    }

    fn href(self, address: &Address) -> String {
        format!(
            "{}?{}",
            pages::queue(&self.group.all.topic.get()),
            address.query()
        )
    }
}

/// Returns the API path of the queue, followed by `rest`. Returns an empty string while the router leaves the page.
fn api_path(group: Group, rest: &str) -> String {
    let name = group.all.topic.get();
    text_if(
        !name.is_empty(),
        format!("/api/queues/{}{rest}", percent_encode(&name)),
    )
}

/// Returns the job counts from a group's report. The report is available even without a majority of nodes. Its count of
/// sleeping jobs is a few seconds old.
fn counts_from_report(topic: &TopicGroups, group: &GroupReport) -> QueueCounts {
    let mut queue = Queue::default();
    (queue.counts, queue.scheduled) = (group.counts.unwrap_or_default(), topic.delayed);
    queue.sleeping = group.summary.progress().sleeping.min(queue.counts.retrying);
    QueueRow::new(queue, None).counts
}

fn difference(of: &Difference) -> Markup {
    let in_ms = of.setting.strip_suffix("_ms");
    let [now, code] = [&of.now, &of.code].map(|value| {
        let parts = value.split(',').map(|part| match (in_ms, part.trim().parse()) {
            (Some(_), Ok(ms)) => exact_span(ms),
            _ => part.to_owned(),
        });
        let text = parts.collect::<Vec<_>>().join(", ");
        match text
            .split_once('/')
            .and_then(|(count, ms)| Some((count, ms.parse().ok()?)))
        {
            Some((count, ms)) => format!("{count}/{}", exact_span(ms)),
            None if text.is_empty() => "none".to_owned(),
            None => text,
        }
    });
    markup!("<p><code>{}</code> is <b>{now}</b>, but the code declares {code}.</p>", in_ms.unwrap_or(&of.setting); now, code)
}

/// Returns a link to the job that the headline names.
fn headline_job_link(group: &GroupReport) -> Option<Markup> {
    let of = group.summary.progress();
    let (offset, words) = match of.harms.first()? {
        Harm::Hung => (of.longest_job?, "Open the job that has run longest"),
        Harm::Poison => (of.most_failed_job?, "Open the job that keeps failing"),
        _ => return None,
    };
    Some(markup!(
        "<p>{}</p>",
        anchor(&pages::job_at(&group.summary.topic, offset), words)
    ))
}

fn notes(group: Group, queue: Loaded<Queue>) -> AnyView {
    let html = group.markup_memo(move |_, group| {
        let of_queue = queue.read(|queue| {
            let early = queue.kept_ms.map(|ms| {
                markup!("<p>Ended jobs stay for only {}, because the cluster is at a limit or short of disk space.</p>", rough_duration(ms))
            });
            queue.differs.iter().map(difference).chain(early).collect::<Markup>()
        });
        headline_job_link(group).into_iter().chain([of_queue]).collect()
    });
    view! { <div class="queue-notes" inner_html=markup_signal(move || html.get())></div> }.into_any()
}

/// Returns two views: the job counts with their notes, and the job list.
pub(super) fn jobs(group: Group, actions: Actions) -> [AnyView; 2] {
    let queue = rest::load::<Queue>(Refresh::Seconds(1), move || api_path(group, ""));
    Effect::watch(
        move || actions.ended.track(),
        move |(), _, _| queue.reload(),
        false,
    );
    let counts = memo(move || {
        let current = queue.value.get().filter(|_| queue.error.read().is_none());
        current.map_or_else(
            || group.read(counts_from_report),
            |queue| QueueRow::new(queue, None).counts,
        )
    });
    // Choose which jobs to list by default: those in the most relevant state if the queue is in trouble, and otherwise
    // the newest jobs in any state.
    let usual = untrack(|| {
        let telling = group.read(|_, group| {
            group
                .summary
                .is_in_trouble()
                .then(|| jobs::most_relevant_state(group))
        });
        telling
            .map(JobStatus::from)
            .filter(|state| counts.read().of(*state) > 0)
    });
    let search = use_location().search;
    let address = memo(move || Address::parse(&search.read(), usual));
    let board = Board {
        group,
        actions,
        counts,
        address,
    };
    let tabs = JobStatus::ALL.iter().map(|&state| {
        let href = memo(move || {
            let Address { name, key, lane, .. } = address.get();
            board.href(&Address {
                state: Some(state),
                name,
                key,
                lane,
                ..Address::default()
            })
        });
        tab(
            state,
            memo(move || counts.read().of(state)),
            href,
            memo(move || address.read().state == Some(state)),
        )
    });
    [
        vec![notes(group, queue), bar(tabs.collect())].into_any(),
        list::list(board),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_has_times_in_their_units() {
        let told = |texts: [&str; 3]| {
            let mut of = Difference::default();
            [of.setting, of.now, of.code] = texts.map(str::to_owned);
            difference(&of)
        };
        assert!(
            told(["backoff_ms", "1000,60000", "500"])
                .contains("backoff</code> is <b>1 s, 1 min</b>, but the code declares 500 ms.")
        );
        assert!(told(["rate", "3/60000", ""]).contains("<b>3/1 min</b>, but the code declares none."));
        assert!(told(["max_deliveries", "1000", "3"]).contains("<b>1000</b>"));
    }
}
