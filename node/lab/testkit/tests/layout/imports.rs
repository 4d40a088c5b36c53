//! Builds the import graph of a crate's modules from the source text.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// The segments of a path such as `a::b`. The path of a crate's root is empty.
type Segments = Vec<String>;

/// Maps each module, such as `a::b`, to the sibling modules that it imports. An import by or of a submodule counts for
/// the enclosing module. Imports between a parent and its children are always allowed, so they are left out.
pub(crate) type Imports = BTreeMap<String, BTreeSet<String>>;

/// Maps each module to the paths that appear in its code. A path that is imported is paired with its local name.
type Modules = BTreeMap<Segments, Vec<(Segments, Option<String>)>>;

/// Returns a file without its comment lines and its inline tests.
pub(crate) fn code_without_tests(path: &Path) -> String {
    let text = fs::read_to_string(path).expect("the file can be read");
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = product
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Splits `text` into its first identifier and the rest. Skips leading white space.
pub(crate) fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    text.split_at(text.find(|letter| !is_in_word(letter)).unwrap_or(text.len()))
}

/// Parses the `use` tree at the start of `text`, and adds its paths to `found`: one path for `a::b`, and three for
/// `{a::{b, c}, d}`. Returns the rest of `text`.
fn read_tree<'a>(text: &'a str, prefix: &[String], found: &mut Vec<(Segments, String)>) -> &'a str {
    let (word, mut rest) = first_word(text);
    if word.is_empty() && rest.starts_with('{') {
        while let Some(item) = rest.trim_start().strip_prefix(['{', ',']) {
            rest = read_tree(item, prefix, found);
        }
        return rest.trim_start().strip_prefix('}').unwrap_or(rest);
    }
    let mut path = prefix.to_vec();
    path.extend((!word.is_empty() && word != "self").then(|| word.to_owned()));
    if let Some(rest) = rest.strip_prefix("::") {
        return read_tree(rest, &path, found);
    }
    let (name, rest) = match rest.strip_prefix(" as ") {
        Some(alias) => first_word(alias),
        None if word == "self" => (prefix.last().map_or("", String::as_str), rest),
        None => (word, rest.trim_start_matches('*')),
    };
    found.push((path, name.to_owned()));
    rest
}

/// Reads the module in `file` and its submodules, except test-only submodules.
fn read_module(file: &Path, folder: &Path, module: Segments, modules: &mut Modules) {
    let code = code_without_tests(file);
    for (at, word) in code.match_indices("mod ") {
        let (name, rest) = first_word(&code[at + word.len()..]);
        let child = folder.join(name).with_extension("rs");
        let is_for_tests = code[..at].rsplit('\n').nth(1) == Some("#[cfg(test)]");
        if rest.starts_with(';') && child.exists() && !is_for_tests {
            let path = [&module[..], &[name.to_owned()]].concat();
            read_module(&child, &folder.join(name), path, modules);
        }
    }
    let paths = modules.entry(module).or_default();
    for (start, is_import) in [("use ", true), ("crate::", false), ("super::", false)] {
        let mut rest = &*code;
        while let Some(at) = rest.find(start) {
            let (is_start, mut found) = (!rest[..at].ends_with(is_in_word), Vec::new());
            let tree = &rest[at..];
            rest = read_tree(tree.strip_prefix("use ").unwrap_or(tree), &[], &mut found);
            if is_start && (!is_import || rest.starts_with(';')) {
                paths.extend(
                    found
                        .into_iter()
                        .map(|(path, name)| (path, is_import.then_some(name))),
                );
            }
        }
    }
}

/// Resolves `path`, as written in the module `from`, to the module that defines the item. If a module on the path only
/// imports the name, follows that import. For an item of another crate, returns the module that imports it.
fn resolve(modules: &Modules, from: &[String], path: &[String]) -> Segments {
    let mut module = from.to_vec();
    for segment in path {
        let child = [&module[..], std::slice::from_ref(segment)].concat();
        let mut imported = modules[&module].iter();
        module = match segment.as_str() {
            "crate" => Vec::new(),
            "super" => module[..module.len().saturating_sub(1)].to_vec(),
            _ if modules.contains_key(&child) => child,
            _ => match imported.find(|(_, name)| name.as_ref() == Some(segment)) {
                Some((origin, _)) if module != from => resolve(modules, &module, origin),
                _ => break,
            },
        };
    }
    module
}

/// A crate's folder `chat` gathers modules of several layers. They count as siblings of the crate's other modules.
fn without_chat(module: &[String]) -> Segments {
    match module {
        [first, name, rest @ ..] if first == "chat" => [&[format!("chat/{name}")], rest].concat(),
        _ => module.to_vec(),
    }
}

/// Reads the crate whose first file is `root`.
pub(crate) fn imports(root: &Path) -> Imports {
    let mut modules = Modules::new();
    read_module(root, root.parent().expect("a folder"), Vec::new(), &mut modules);
    let names = modules.keys().filter(|module| !module.is_empty());
    let mut imports: Imports = names
        .map(|module| (without_chat(module).join("::"), BTreeSet::new()))
        .collect();
    for (module, paths) in &modules {
        let from = without_chat(module);
        for (path, _) in paths {
            let to = without_chat(&resolve(&modules, module, path));
            if let Some(fork) = from.iter().zip(&to).position(|(one, other)| one != other) {
                imports
                    .entry(from[..=fork].join("::"))
                    .or_default()
                    .insert(to[..=fork].join("::"));
            }
        }
    }
    imports
}

/// Returns the modules of one import cycle, with the first module repeated at the end.
pub(crate) fn find_cycle(mut imports: Imports) -> Option<Vec<String>> {
    loop {
        let leaves: Imports = imports.extract_if(.., |_, others| others.is_empty()).collect();
        if leaves.is_empty() {
            break;
        }
        for others in imports.values_mut() {
            others.retain(|other| !leaves.contains_key(other));
        }
    }
    // Every remaining module imports another remaining module, so following the imports must lead into a cycle.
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
fn a_circle_is_found_through_lists_exports_and_relative_paths() {
    let source = tempfile::tempdir().expect("a temporary folder");
    let write =
        |name: &str, text: &str| fs::write(source.path().join(name), text).expect("the write succeeds");
    let found = || find_cycle(imports(&source.path().join("lib.rs"))).unwrap_or_default();
    fs::create_dir(source.path().join("c")).expect("the folder is created");
    write(
        "lib.rs",
        "mod a; mod b; mod c; mod d; pub use crate::{c::{One, Two}, d::Leaf};",
    );
    write("a.rs", "use crate::{d::{x, y}, b::z};");
    write("b.rs", "fn z() -> crate::Two {}");
    write(
        "c.rs",
        "mod e; mod f; use e::Old as One;\n// crate::a\n#[cfg(test)]\nmod tests {\nuse crate::a;\n}",
    );
    write("c/e.rs", "use super::{Two, f::*}; use crate::Leaf;");
    write("c/f.rs", "");
    write("d.rs", "");
    assert_eq!(found(), [""; 0]);
    write("c/f.rs", "use super::super::a;");
    assert_eq!(found(), ["a", "b", "c", "a"]);
    write("c/f.rs", "use crate::One;");
    assert_eq!(found(), ["c::e", "c::f", "c::e"]);
}
