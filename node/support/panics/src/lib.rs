//! Makes a program's panics known to the test or the program that started it.

mod cause;
mod record;

pub use cause::exit_cause;
pub use record::{FILE_VARIABLE, record};
