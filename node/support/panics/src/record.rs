//! Records panics for tests.
//!
//! A program survives the panic of a task, and a test often discards the program's output. So each test names a file in
//! [`FILE_VARIABLE`], which all its processes inherit, and fails if the file has a line at the end.

use std::{
    env,
    fs::File,
    io::{self, Write as _},
    panic, process, thread,
};

/// The environment variable with the path of an existing file, which gets one line for each panic.
pub const FILE_VARIABLE: &str = "WIBER_PANIC_FILE";

/// Appends each later panic of this process to the file in [`FILE_VARIABLE`]. Does nothing without that variable.
pub fn record(program: &'static str) {
    let Some(path) = env::var_os(FILE_VARIABLE) else {
        return;
    };
    // Open the file now, because the process may have run out of file descriptors when it panics.
    let file = File::options().append(true).open(path);
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let line = format!(
            "{program} (pid {}), thread '{}' {}\n",
            process::id(),
            thread::current().name().unwrap_or("<unnamed>"),
            panic.to_string().replace('\n', " ")
        );
        let written = match file.as_ref() {
            Ok(mut file) => file.write_all(line.as_bytes()),
            Err(error) => Err(error.kind().into()),
        };
        if let Err(error) = written {
            // If stderr fails too, there is no other place to report the error.
            let _ = writeln!(
                io::stderr(),
                "{program}: cannot write to {FILE_VARIABLE}: {error}"
            );
        }
        print(panic);
    }));
}
