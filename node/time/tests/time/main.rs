//! Tests cluster time with simulated and with recorded clocks.

mod cluster_time;
mod recorded;
mod support;
