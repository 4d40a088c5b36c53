//! Reports how much of the cluster's limits is in use, and warns from 80 % on.

use wiber_protocol::{
    job::{MAX_OPEN_CHILDREN, MAX_OPEN_STEPS, MAX_SLEEPERS},
    status::{LimitUse, LimitsStatus},
    upkeep::PIN_VARIABLE,
};

use super::LogFormat;

impl LogFormat {
    /// Returns the limits that apply to publishers, and how much of each limit is used.
    pub(crate) fn limits(&self) -> LimitsStatus {
        let state = self.state.read();
        let max = state.cluster_limits();
        let of = |used, max| LimitUse { used, max };
        let fixed = |used, max| Some(of(used, max));
        let [sleepers, steps, children] = state.step_usage();
        LimitsStatus {
            topics: of(state.topics.len() as u64, max.topics),
            tracked_records: of(state.topics.totals().limited_records, max.tracked_records),
            delayed_records: of(state.delayed.count(), max.delayed_records),
            sleeping_jobs: fixed(sleepers, MAX_SLEEPERS),
            job_steps: fixed(steps, MAX_OPEN_STEPS),
            child_jobs: fixed(children, MAX_OPEN_CHILDREN),
        }
    }

    /// Returns the number of ended jobs and their limit, `limits.max_ended_jobs`. Reaching the limit is normal, and
    /// causes no warning.
    pub(crate) fn ended_jobs(&self) -> LimitUse {
        let state = self.state.read();
        LimitUse {
            used: state.ended_job_count(),
            max: state.max_ended_jobs(),
        }
    }

    /// Returns `(name of the limit, warning text)` for each limit that is nearly reached. Adds a warning if the log
    /// format is higher than the environment variable `PIN_VARIABLE` allows.
    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        // `pin` is the highest log format that this node's operator allows. The log's format can still be higher, if
        // the leader raised it before learning of this limit.
        let (format, pin) = (self.current(), self.local.max_format.format);
        let passed = (format > pin).then(|| {
            format!("the cluster has log format {format}, but {PIN_VARIABLE} is {pin}: remove the variable before the next start")
        });
        let limits = self.limits();
        limits
            .named()
            .into_iter()
            .chain(limits.fixed())
            .filter(|(_, limit)| limit.used > 0 && limit.used >= limit.max - limit.max / 5)
            .map(|(name, LimitUse { used, max })| {
                let way_out = if limits.fixed().any(|(fixed, _)| fixed == name) {
                    "let jobs end, or cancel open and dead ones".to_owned()
                } else {
                    format!("delete some, or raise limits.max_{name} in cluster.yaml")
                };
                let things = name.replace('_', " ");
                (
                    name,
                    format!("the cluster has {used} of at most {max} {things}; {way_out}"),
                )
            })
            .chain(passed.map(|warning| (PIN_VARIABLE, warning)))
            .collect()
    }
}
