//! Lets the linker merge identical functions and pack relocations, which keeps the programs within their size budget. GNU ld
//! cannot merge, and glibc before 2.36 cannot load packed relocations. So each option is tried on an empty program first.

use std::{env, error::Error, fs, path::Path, process::Command};

const MERGE: &str = "-Wl,--icf=all";
const PACK: &str = "-Wl,-z,pack-relative-relocs";

fn main() -> Result<(), Box<dyn Error>> {
    // Two packages use this script, so it has no one path. Without any such line, each changed file would run it again.
    println!("cargo::rerun-if-env-changed=RUSTC_LINKER");
    let (out, target) = (env::var("OUT_DIR")?, env::var("TARGET")?);
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS")?;
    let (source, program) = (Path::new(&out).join("empty.rs"), Path::new(&out).join("empty"));
    fs::write(&source, "fn main() {}")?;
    let links = |option: &str| -> Result<bool, Box<dyn Error>> {
        let probe = Command::new(env::var("RUSTC")?)
            .arg(&source)
            .args(["--out-dir", &out, "--target", &target])
            .args(flags.split_terminator('\x1f'))
            .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
            .arg(format!("-Clink-arg={option}"))
            .output()?;
        Ok(probe.status.success())
    };
    if links(MERGE)? {
        println!("cargo::rustc-link-arg-bins={MERGE}");
    }
    if env::var("HOST")? == target && links(PACK)? && Command::new(program).output()?.status.success() {
        println!("cargo::rustc-link-arg-bins={PACK}");
    }
    Ok(())
}
