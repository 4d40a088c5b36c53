//! Wakes those who wait for applied entries.

pub(crate) mod deliveries;
pub(crate) mod watermark;
