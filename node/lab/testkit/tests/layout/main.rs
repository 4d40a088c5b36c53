//! Checks the rules for the source tree that the compiler cannot enforce.

mod imports;

use std::{
    fs,
    path::{Path, PathBuf},
};

use self::imports::{code_without_tests, find_cycle, first_word, imports};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder can be listed");
    let paths = entries.map(|entry| entry.expect("the folder can be listed").path());
    let files = paths.flat_map(|path| {
        if path.is_dir() && !path.ends_with("target") {
            rust_files(&path)
        } else {
            vec![path]
        }
    });
    files
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect()
}

/// The imports in `node/broker` that are allowed to form a cycle, because two types are defined in terms of each other.
const RECURSIVE_TYPES: [(&str, &str); 2] = [
    // `openraft` requires this cycle: its type configuration names the entry type, and the entry type uses the
    // configured types.
    ("raft::types", "raft::entry"),
    // This cycle exists because a consumer owns its receivers, and passes itself to their methods.
    ("broker::consumers::port", "broker::consumers::served"),
];

#[test]
fn no_modules_import_each_other_in_a_circle() {
    let files = ["app", "frontend", "node", "server"].map(|folder| rust_files(&root().join(folder)));
    let is_first_file = |path: &&PathBuf| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
    let crates: Vec<_> = files.iter().flatten().filter(is_first_file).collect();
    assert!(crates.len() > 10, "{crates:?}");
    let mut circles = Vec::new();
    for first_file in crates {
        let mut imports = imports(first_file);
        if first_file.ends_with("broker/src/lib.rs") {
            for (from, to) in RECURSIVE_TYPES {
                let is_needed = imports.get_mut(from).is_some_and(|others| others.remove(to));
                assert!(is_needed, "{from} no longer imports {to}: delete the exception");
            }
        }
        circles.extend(find_cycle(imports).map(|way| (first_file, way.join(" → "))));
    }
    assert!(
        circles.is_empty(),
        "move what these modules share below them: {circles:#?}"
    );
}

/// Checks method calls as well as imports. Several layers add methods to `Consumer`, and a lower layer could call the
/// method of a higher layer without any import.
#[test]
fn a_layer_of_the_consumers_uses_only_those_below_it() {
    const LAYERS: [&str; 5] = ["all", "views", "rules", "consumer", "parts"];
    let source = root().join("node/state/src");
    let imports = imports(&source.join("lib.rs"));
    let methods = LAYERS.map(|layer| {
        let folder = source.join("consumers").join(layer);
        let files = rust_files(&folder)
            .into_iter()
            .chain([folder.with_extension("rs")]);
        let code: String = files.map(|file| code_without_tests(&file)).collect();
        let blocks = code.split("\nimpl Consumer {").skip(1);
        blocks
            .filter_map(|block| block.split("\n}").next())
            .collect::<String>()
    });
    assert!(methods[1..4].iter().all(|code| !code.is_empty()));
    for (depth, lower) in LAYERS.iter().enumerate() {
        let calls: String = methods[depth].split_whitespace().collect();
        for (upper, defined) in LAYERS.iter().zip(&methods).take(depth) {
            let imported = &imports[&format!("consumers::{lower}")];
            assert!(
                !imported.contains(&format!("consumers::{upper}")),
                "{lower} imports {upper}"
            );
            for (name, _) in defined.split(" fn ").skip(1).map(first_word) {
                assert!(
                    !calls.contains(&format!("self.{name}(")),
                    "{lower} calls {name} of {upper}"
                );
            }
        }
    }
}

/// The modules of `node/src` that are not ports (protocol implementations). A new module counts as a port until it is
/// listed here.
const NON_PORT_MODULES: [&str; 11] = [
    "free_space",
    "lib",
    "logging",
    "main",
    "node",
    "program",
    "rare",
    "reload",
    "security",
    "watching",
    "socket",
];

#[test]
fn no_port_imports_another_port() {
    let imports = imports(&root().join("node/src/lib.rs"));
    let ports: Vec<_> = imports
        .keys()
        .filter(|module| !module.contains("::") && !NON_PORT_MODULES.contains(&module.as_str()))
        .collect();
    assert!(ports.len() >= 5, "{ports:?}");
    for port in &ports {
        let others: Vec<_> = ports
            .iter()
            .filter(|other| imports[*port].contains(**other))
            .collect();
        assert!(others.is_empty(), "{port} imports {others:?}");
    }
}

/// Code that has a `Broker` can open a session with all rights, so client ports must not have one. Only three parts may
/// use a `Broker`: the code that assembles the node, the gate that admits clients, and the port for other nodes.
#[test]
fn a_port_for_clients_gets_only_sessions() {
    let files = rust_files(&root().join("node/src"));
    let of_ports = files.iter().filter(|path| {
        let inner = path
            .strip_prefix(root().join("node/src"))
            .expect("a file of the crate");
        let inner = inner.to_string_lossy();
        let module = inner.split(['/', '.']).next().unwrap_or_default();
        let is_port = module != "peer" && !NON_PORT_MODULES.contains(&module);
        // `pipes.rs` is exempt, because it assembles the NATS port for the simulation.
        is_port && !inner.ends_with("tests.rs") && inner != "nats/pipes.rs"
    });
    let mut count = 0;
    for path in of_ports {
        let code = code_without_tests(path);
        let mut words = code.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let found = words.find(|word| ["Broker", "Replica", "Rights", "wiber_state"].contains(word));
        assert_eq!(found, None, "{}", path.display());
        assert!(!code.contains(".state()"), "{}", path.display());
        count += 1;
    }
    assert!(count > 50, "{count}");
}

#[test]
fn markup_reaches_the_page_only_through_the_type_that_escapes() {
    let files = rust_files(&root().join("app/src"));
    for path in files.iter().filter(|path| !path.ends_with("markup.rs")) {
        let code = code_without_tests(path).replace("inner_html=markup_signal(", "");
        for way in ["inner_html", "outer_html", "adjacent_html", "from_macro"] {
            assert!(!code.contains(way), "{} uses {way}", path.display());
        }
    }
}

/// The code that replays, decodes or converts old logs.
const KNOWS_OLD_FORMATS: [&str; 6] = [
    "node/state/",
    "node/protocol/",
    "node/storage/",
    "node/folder/",
    "node/broker/src/upgrade",
    "node/broker/src/index/tests",
];

/// Returns whether a line names the constant of an old log format, or compares a format with a number below 8.
fn knows_old_format(line: &str, old_names: &[&str]) -> bool {
    let words: Vec<_> = line
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .collect();
    let is_compared = [" < ", " <= ", " > ", " >= ", " == ", " != ", ".."]
        .iter()
        .any(|sign| line.contains(sign));
    let names_format = words
        .iter()
        .any(|word| word.ends_with("log_format") || *word == "format")
        && !line.contains("format!")
        && !line.contains(".format(");
    let has_old_number = words.iter().any(|word| matches!(word.parse(), Ok(1..8_u32)));
    words
        .iter()
        .any(|word| old_names.contains(word) || *word == "is_format_2")
        || is_compared && names_format && has_old_number
}

#[test]
fn only_the_state_the_codecs_and_the_upgrade_know_old_log_formats() {
    let read = |path: &PathBuf| fs::read_to_string(path).expect("the file can be read");
    let definitions: Vec<_> = rust_files(&root().join("node/protocol/src"))
        .iter()
        .map(read)
        .collect();
    let old_names: Vec<_> = (definitions.iter().flat_map(|text| text.lines()))
        .filter_map(|line| line.strip_prefix("pub const ")?.split_once(": u32 = "))
        .filter(|(name, value)| {
            name.ends_with("_FORMAT") && value.starts_with(|digit| ('1'..'8').contains(&digit))
        })
        .map(|(name, _)| name)
        .collect();
    assert!(knows_old_format(
        "if state.log_format() >= JOBS_FORMAT {",
        &old_names
    ));
    assert!(knows_old_format(
        "if replica.log_format.current() < 3 {",
        &old_names
    ));
    let mut found = Vec::new();
    for path in ["app", "node", "server"]
        .iter()
        .flat_map(|folder| rust_files(&root().join(folder)))
    {
        let name = path
            .strip_prefix(root())
            .expect("a file of the workspace")
            .display()
            .to_string();
        if KNOWS_OLD_FORMATS.iter().any(|start| name.starts_with(start)) || name.contains("/tests/layout/") {
            continue;
        }
        let text = read(&path);
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        found.extend(
            code.filter(|line| knows_old_format(line, &old_names))
                .map(|line| format!("{name}: {line}")),
        );
    }
    assert!(
        found.is_empty(),
        "old formats are never served, so these lines are dead: {found:#?}"
    );
}
