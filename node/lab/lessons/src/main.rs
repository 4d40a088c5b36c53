//! `wiber-lessons` records the lessons of `docs/start/lessons.md`. It runs real nodes in the simulator, and uses the
//! gateway's code to turn their reports into frames.

mod client;
mod scripts;
mod stage;
mod watcher;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use wiber_api::recording::{Cursor, EXTENSION, Lesson, Recording};
use wiber_sim::run::{Plan, catch_panics, run_in};
use wiber_state::mutant::{Mutant, set_active_mutant};

use self::{
    scripts::{SCRIPTS, Script, play_opening},
    stage::Stage,
};

/// The maximum size of a lesson's file. It is limited because every gateway embeds the files.
const MAX_FILE_BYTES: usize = 128_000;
/// The nodes and the gateway use this phrase to report that discarding a log entry was harmless. In a run with a
/// deliberate bug, that claim can be false, so the phrase must not appear.
const HARMLESS_DISCARD_PHRASE: &str = "publisher got an OK";

/// Record the lessons, and check that each run has its ending
#[derive(Parser)]
struct Args {
    /// The folder of the files
    folder: PathBuf,
    /// Write nothing; fail if the steps in an existing file differ from the new recording
    #[arg(long)]
    check: bool,
    /// Record only this run, such as vote-broken, and print the simulator's trace
    #[arg(long, value_name = "RUN")]
    trace: Option<String>,
    /// The seed of the simulations
    #[arg(long, default_value_t = 2)]
    seed: u64,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    catch_panics();
    let mut runs = Vec::new();
    for script in &SCRIPTS {
        runs.push((format!("{}-intact", script.name), script, None));
        runs.extend(
            script
                .bug
                .map(|bug| (format!("{}-broken", script.name), script, Some(bug))),
        );
    }
    runs.retain(|(name, ..)| args.trace.as_ref().is_none_or(|only| only == name));
    ensure!(
        !runs.is_empty(),
        "no run has this name: give a file's name without .{EXTENSION}"
    );
    let mut code = ExitCode::SUCCESS;
    for (name, script, bug) in runs {
        let path = args.folder.join(&name).with_extension(EXTENSION);
        match record(script, bug, &args).and_then(|bytes| write_or_compare(bytes, &path, args.check)) {
            Ok(ending) => println!("{name}: {ending}"),
            Err(error) => {
                println!("{name} FAILED: {error:#}\nreplay: ./dev lessons --check --trace {name}");
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

/// Plays a script, and returns its file.
fn record(script: &Script, bug: Option<(Mutant, &str)>, args: &Args) -> Result<Vec<u8>> {
    let (mutant, instead) = bug.unzip();
    let plan = Plan {
        seed: args.seed,
        broken: None,
        is_kept: args.trace.is_some(),
    };
    let mut file = None;
    let outcome = run_in(plan, async |world| {
        let played = async {
            let mut stage = Stage::new(world, script.nodes).await?;
            play_opening(&mut stage).await?;
            set_active_mutant(mutant);
            (script.play)(&mut stage, mutant.is_some()).await?;
            stage.save(script.title, script.rule, instead)
        };
        file = Some(played.await);
    });
    print!("{}", outcome.trace);
    if let Some(failure) = outcome.failure {
        bail!(failure);
    }
    file.context("the simulation ended early")?
}

/// Writes the lesson's file. With `only_checks`, fails instead if the existing file is out of date. Returns the
/// lesson's last caption.
fn write_or_compare(bytes: Vec<u8>, path: &Path, only_checks: bool) -> Result<String> {
    let mut lesson = replay(bytes.clone())?;
    if only_checks {
        let kept = replay(fs::read(path).with_context(|| format!("cannot read {}", path.display()))?)?;
        ensure!(
            kept == lesson,
            "{} is out of date: run ./dev lessons",
            path.display()
        );
    } else {
        fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(lesson.captions.pop().context("the lesson has no step")?.sentence)
}

/// Replays a lesson's file like the web page, and checks its ending. The returned lesson omits the frame numbers,
/// because any change in timing alters them.
fn replay(bytes: Vec<u8>) -> Result<Lesson> {
    ensure!(
        bytes.len() <= MAX_FILE_BYTES,
        "the file has {} bytes: shorten the script",
        bytes.len()
    );
    let recording = Recording::open(bytes)?;
    let mut lesson = recording
        .metadata()
        .lesson
        .clone()
        .context("the file is no lesson")?;
    let is_broken = lesson.broken.is_some();
    ensure!(lesson.captions.last().is_some_and(|last| last.harm == is_broken));
    let mut cursor = Cursor::default();
    for caption in &mut lesson.captions {
        let frame = cursor.seek(&recording, std::mem::take(&mut caption.frame))?;
        // Check that the frame has the gateway's own events. No logger runs here, so this also shows that these events
        // do not depend on the gateway's log level.
        let mut events = frame.view.cluster_events.iter();
        ensure!(
            events.any(|event| event.text.contains("was started")),
            "the gateway's own events are missing"
        );
        if is_broken {
            let texts = serde_json::to_string(&(&frame.view, recording.metadata()))?;
            ensure!(
                !texts.contains(HARMLESS_DISCARD_PHRASE),
                "the narration denies the loss"
            );
        } else {
            let mut lights = frame.checks.iter().flat_map(|checks| &checks.lights);
            ensure!(
                lights.all(|light| light.violation.is_none()),
                "an intact run breaks an invariant"
            );
        }
    }
    Ok(lesson)
}
