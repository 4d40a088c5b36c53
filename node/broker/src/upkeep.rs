//! The periodic maintenance tasks, such as retention and cleaning. Most of them work only while this node leads.

pub(crate) mod agreement;
pub(crate) mod cleaning;
pub(crate) mod disk_space;
pub(crate) mod full_checkpoints;
pub(crate) mod leader_tasks;
pub(crate) mod limits;
pub(crate) mod locators;
pub(crate) mod orphans;
pub(crate) mod purge;
pub(crate) mod retention;
pub(crate) mod schedules;
pub(crate) mod spans;
pub(crate) mod timers;
