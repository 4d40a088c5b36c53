//! Lets the linker merge identical functions, which keeps the programs within their size budget. GNU ld cannot do that,
//! so an empty program is linked first.

use std::{env, error::Error, fs, path::Path, process::Command};

const MERGE: &str = "-Wl,--icf=all";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let (out, flags) = (env::var("OUT_DIR")?, env::var("CARGO_ENCODED_RUSTFLAGS")?);
    let source = Path::new(&out).join("empty.rs");
    fs::write(&source, "fn main() {}")?;
    let probe = Command::new(env::var("RUSTC")?)
        .arg(source)
        .args(["--out-dir", &out, "--target", &env::var("TARGET")?])
        .args(flags.split_terminator('\x1f'))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .arg(format!("-Clink-arg={MERGE}"))
        .output()?;
    if probe.status.success() {
        println!("cargo::rustc-link-arg-bins={MERGE}");
    }
    Ok(())
}
