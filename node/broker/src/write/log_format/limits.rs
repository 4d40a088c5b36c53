//! Reports how much of the cluster's limits is in use, and warns from 80 % on.

use wiber_protocol::{
    job::{JOBS_FORMAT, MAX_OPEN_CHILDREN, MAX_OPEN_STEPS, MAX_SLEEPERS},
    status::{LimitUse, LimitsStatus},
    upkeep::PIN_VARIABLE,
};

use super::LogFormat;

impl LogFormat {
    /// Returns the limits that apply to publishers, and how much of each limit is used. If the log has format 1 and no
    /// member prevents a switch to format 2, returns the limits of format 2.
    pub(crate) fn limits(&self) -> LimitsStatus {
        let would_switch = !self.is_format_2() && self.blocking_member(2).is_none();
        let state = self.state.read();
        let max = if would_switch {
            self.configured_limits()
        } else {
            state.cluster_limits()
        };
        let of = |used, max| LimitUse { used, max };
        let fixed = |used, max| (state.log_format() >= JOBS_FORMAT).then(|| of(used, max));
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

    /// Returns the number of ended jobs and their limit, `limits.max_ended_jobs`. Returns `None` if the log format is
    /// too old for that limit. Reaching the limit is normal and causes no warning.
    pub(crate) fn ended_jobs(&self) -> Option<LimitUse> {
        let state = self.state.read();
        (state.log_format() >= JOBS_FORMAT).then(|| LimitUse {
            used: state.ended_job_count(),
            max: state.max_ended_jobs(),
        })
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
                let way_out = match self.blocking_member(2).filter(|_| !self.is_format_2()) {
                    Some(obstacle) => format!("more need log format 2, but {obstacle}"),
                    None if limits.fixed().any(|(fixed, _)| fixed == name) => {
                        "let jobs end, or cancel open and dead ones".to_owned()
                    }
                    None => format!("delete some, or raise limits.max_{name} in cluster.yaml"),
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
