//! Checks the rules of the source tree that the compiler does not.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The top-level modules of a crate, each with the others that it names.
type Imports = BTreeMap<String, BTreeSet<String>>;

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

/// Returns a file without its comment lines and its inline tests.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).expect("the file can be read");
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = product
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

fn first_word(text: &str) -> &str {
    let mut words = text
        .trim_start()
        .split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.next().unwrap_or_default()
}

/// Returns the paths that begin at the start of `text`: one for `a::b`, and two for `{a::{b, c}, d}`.
fn branches(text: &str) -> Vec<&str> {
    let Some(list) = text.strip_prefix('{') else {
        return vec![text.split(';').next().unwrap_or_default()];
    };
    let (mut found, mut start, mut depth) = (Vec::new(), 0, 0);
    for (at, letter) in list.char_indices() {
        if depth == 0 && matches!(letter, ',' | '}') {
            found.push(&list[start..at]);
            start = at + 1;
        }
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        if depth < 0 {
            break;
        }
    }
    found
}

/// Returns the first segment of each path that follows `prefix`.
fn named<'a>(code: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let starts = code.match_indices(prefix).map(|(at, _)| at);
    starts
        .filter(|at| !code[..*at].ends_with("::"))
        .flat_map(|at| branches(&code[at + prefix.len()..]))
        .map(first_word)
}

fn imports(source: &Path) -> Imports {
    let mut files: BTreeMap<String, Vec<(usize, String)>> = BTreeMap::new();
    for path in rust_files(source) {
        let inner = path
            .strip_prefix(source)
            .expect("a file of the crate")
            .with_extension("");
        let parts: Vec<_> = inner.iter().map(|part| part.to_string_lossy()).collect();
        if !parts.iter().any(|part| part.ends_with("tests") || part == "main") {
            let of_module = files.entry(parts[0].to_string()).or_default();
            of_module.push((parts.len(), code(&path)));
        }
    }
    let lib = files.remove("lib").expect("a library").remove(0).1;
    // A name that the crate's root imports stands for the module that it comes from.
    let mut module_of: BTreeMap<&str, &str> = files.keys().map(|name| (&**name, &**name)).collect();
    for tree in lib.split("use ").skip(1) {
        for branch in branches(tree.trim_start_matches("crate::").trim_start_matches("self::")) {
            let module = first_word(branch);
            let names = branch
                .split([',', '{', '}'])
                .filter_map(|path| path.rsplit("::").next());
            for name in names.filter(|_| files.contains_key(module)) {
                module_of.entry(name.trim()).or_insert(module);
            }
        }
    }
    module_of.remove("");
    let of_module = |(module, files): (&String, &Vec<(usize, String)>)| {
        let mut others = BTreeSet::new();
        for (depth, code) in files {
            let to_root = "super::".repeat(*depth);
            let names = named(code, "crate::").chain(named(code, &to_root));
            others.extend(
                names
                    .filter_map(|name| module_of.get(name))
                    .map(ToString::to_string),
            );
        }
        others.remove(module);
        (module.clone(), others)
    };
    files.iter().map(of_module).collect()
}

/// Returns the modules of one circle, with the first one again at the end.
fn circle(mut imports: Imports) -> Option<Vec<String>> {
    while let Some(leaf) = imports.iter().find(|(_, others)| others.is_empty()) {
        let leaf = leaf.0.clone();
        imports.remove(&leaf);
        for others in imports.values_mut() {
            others.remove(&leaf);
        }
    }
    // Each module that is left names another one that is left.
    let mut way = vec![imports.keys().next()?.clone()];
    loop {
        let next = imports[way.last()?].first()?.clone();
        let seen = way.iter().position(|module| *module == next);
        way.push(next);
        if let Some(start) = seen {
            return Some(way.split_off(start));
        }
    }
}

#[test]
fn no_crate_has_an_import_circle_between_its_top_level_modules() {
    let files = ["app", "frontend", "node", "server"].map(|folder| rust_files(&root().join(folder)));
    let libraries = files.iter().flatten().filter(|path| path.ends_with("src/lib.rs"));
    let sources: Vec<_> = libraries.filter_map(|path| path.parent()).collect();
    assert!(sources.len() > 10, "{sources:?}");
    let circles: Vec<_> = sources
        .iter()
        .filter_map(|source| Some((source, circle(imports(source))?.join(" → "))))
        .collect();
    assert!(circles.is_empty(), "{circles:#?}");
}

/// The modules of `node/src` that are no port. So a new module counts as a port until somebody says otherwise.
const NO_PORTS: [&str; 11] = [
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
    let imports = imports(&root().join("node/src"));
    let ports: Vec<_> = imports
        .keys()
        .filter(|module| !NO_PORTS.contains(&module.as_str()))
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

/// Whoever has a `Broker` can open a session with all rights. Only the assembly of the node, the gate and the port for other
/// nodes have one.
#[test]
fn a_port_for_clients_gets_only_sessions() {
    let files = rust_files(&root().join("node/src"));
    let of_ports = files.iter().filter(|path| {
        let inner = path
            .strip_prefix(root().join("node/src"))
            .expect("a file of the crate");
        let inner = inner.to_string_lossy();
        let module = inner.split(['/', '.']).next().unwrap_or_default();
        let is_port = module != "peer" && !NO_PORTS.contains(&module);
        // `pipes.rs` is the assembly for the simulation.
        is_port && !inner.ends_with("tests.rs") && inner != "nats/pipes.rs"
    });
    let mut count = 0;
    for path in of_ports {
        let code = code(path);
        let mut words = code.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let found = words.find(|word| ["Broker", "Replica", "Rights", "wiber_state"].contains(word));
        assert_eq!(found, None, "{}", path.display());
        assert!(!code.contains(".state()"), "{}", path.display());
        count += 1;
    }
    assert!(count > 50, "{count}");
}

#[test]
fn a_circle_is_found_through_lists_exports_and_relative_paths() {
    let source = tempfile::tempdir().expect("a temporary folder");
    let write =
        |name: &str, text: &str| fs::write(source.path().join(name), text).expect("the write succeeds");
    fs::create_dir(source.path().join("c")).expect("the folder is created");
    write("lib.rs", "pub use crate::{c::{One, Two}, d::Leaf};");
    write("a.rs", "use crate::{d::{x, y}, b::z};");
    write("b.rs", "fn z() -> crate::Two {}");
    write(
        "c.rs",
        "use crate::Leaf;\n// crate::a\n#[cfg(test)]\nmod tests {\nuse crate::a;\n}",
    );
    write("d.rs", "");
    assert_eq!(circle(imports(source.path())), None);
    write("c/inner.rs", "use super::super::a;");
    assert_eq!(
        circle(imports(source.path())).expect("a circle"),
        ["a", "b", "c", "a"]
    );
}

#[test]
fn markup_reaches_the_page_only_through_the_type_that_escapes() {
    let files = rust_files(&root().join("app/src"));
    for path in files.iter().filter(|path| !path.ends_with("markup.rs")) {
        let code = code(path).replace("inner_html=shown(", "");
        for way in ["inner_html", "outer_html", "adjacent_html", "from_macro"] {
            assert!(!code.contains(way), "{} uses {way}", path.display());
        }
    }
}
