//! Lists the workers of the queues, and the figures (counts and durations) for each job name. A node answers both requests
//! even without a majority.

use wiber_protocol::{
    job::{Figures, WorkerList},
    line::{JobReply, JobRequest},
};

use crate::{Client, WorkError};

impl Client {
    /// Returns the workers with their running jobs. `queue` and `name`, if given, filter the workers.
    pub async fn workers(&self, queue: Option<&str>, name: Option<&str>) -> Result<WorkerList, WorkError> {
        let request = JobRequest::Workers {
            queue: queue.map(str::to_owned),
            name: name.map(str::to_owned),
        };
        let result = |reply| match reply {
            JobReply::Workers(list) => Some(list),
            _ => None,
        };
        self.read_jobs(&request, result).await
    }

    /// Returns one day of counts and durations for each job name, in one `queue` or in all queues that the user may
    /// read.
    pub async fn figures(&self, queue: Option<&str>) -> Result<Figures, WorkError> {
        let mut all = self.figures_after(queue, None).await?;
        while let Some(after) = all.next_after.take() {
            let page = self.figures_after(queue, Some(after)).await?;
            all.queues.extend(page.queues);
            (all.next_after, all.stale) = (page.next_after, all.stale || page.stale);
        }
        Ok(all)
    }

    async fn figures_after(&self, queue: Option<&str>, after: Option<String>) -> Result<Figures, WorkError> {
        let queue = queue.map(str::to_owned);
        let result = |reply| match reply {
            JobReply::Figures(page) => Some(page),
            _ => None,
        };
        self.read_jobs(&JobRequest::Figures { queue, after }, result)
            .await
    }
}
