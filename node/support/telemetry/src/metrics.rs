//! Metrics in the text format of Prometheus.

mod histogram;
mod memory;
mod own_memory;
mod page;
mod proc_file;
mod process;

pub use self::{
    histogram::Histogram,
    memory::Memory,
    own_memory::measure_own_memory,
    page::{Kind, Page},
    process::{render_process, resident_bytes},
};

/// The `Content-Type` of a [`Page`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
