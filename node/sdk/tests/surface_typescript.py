"""Lists the public API of the compiled TypeScript library, one fact per line."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import tree_sitter_typescript
from tree_sitter import Language, Node, Parser

_PARSER = Parser(Language(tree_sitter_typescript.language_typescript()))


def _text(node: Node | None) -> str:
    return (node.text or b"").decode() if node else ""


def _forms(node: Node) -> list[str]:
    """Returns the forms of a declaration with and without its optional parameters and keys. If a new version adds
    another optional parameter or key, all the old forms still appear, so the change is not reported as breaking.
    """
    if node.type.endswith("_parameter") and node.child_by_field_name("pattern"):
        # The name of a parameter does not matter to a caller.
        return [form for kind in node.children_by_field_name("type") for form in _forms(kind)] or [""]
    forms, shorter = ["" if node.children else _text(node)], []
    for child in node.children:
        if child.type == "optional_parameter" or any(part.type == "default_type" for part in child.children):
            shorter += [f"{form} {node.children[-1].type}".removeprefix("< >") for form in forms]
        if child.type not in ("comment", ",", ";", "class_body", "interface_body"):
            is_optional = child.type == "property_signature" and any(part.type == "?" for part in child.children)
            forms = [f"{form} {more}".strip() for form in forms for more in _forms(child) + [""] * is_optional]
    return shorter + forms


def _lookup(file: Path, wanted: str | None) -> Iterator[tuple[str, Path, Node]]:
    """Yields the name, file and declaration of `wanted`. If `wanted` is `None`, yields them for every export of the
    file.
    """
    for statement in _PARSER.parse(file.read_bytes()).root_node.named_children:
        if wanted is None and statement.type != "export_statement":
            continue
        if (source := _text(statement.child_by_field_name("source")).strip('"')).startswith("."):
            other, words = (file.parent / source).with_suffix(".d.ts").resolve(), _text(statement)
            if words.startswith("export *"):
                yield from _lookup(other, wanted)
            for name, alias in re.findall(r"(\w+)(?: as (\w+))?\s*[,}]", words):
                if wanted in (None, alias or name):
                    yield from ((alias or name, *found[1:]) for found in _lookup(other, name))
            continue
        node = statement
        while node.type in ("export_statement", "ambient_declaration", "lexical_declaration"):
            node = node.named_children[-1]
        if (name := _text(node.child_by_field_name("name"))) and wanted in (None, name):
            yield name, file, node


def _facts_of(node: Node) -> Iterator[str]:
    yield from (f"is {form}" for form in _forms(node))
    members = [
        member
        for body in node.children_by_field_name("body")
        for member in body.named_children
        if not _text(member).startswith(("/*", "#", "private "))
    ]
    yield from (f"has {form}" for member in members for form in _forms(member))
    if node.type == "interface_declaration":
        required = [of for of in members if all(part.type != "?" for part in of.children)]
        yield f"requires only {sorted({_text(of.child_by_field_name('name')) for of in required})}"


def facts(package: Path) -> set[str]:
    found, pending, visited = set[str](), list[tuple[str, Path, Node]](), set[tuple[Path, str]]()
    for entry, path in json.loads((package / "package.json").read_text())["exports"].items():
        if path.endswith(".js"):
            exported = list(_lookup((package / path).with_suffix(".d.ts"), None))
            found |= {f"wiber{entry[1:]} exports {name}" for name, *_ in exported}
            pending += exported
    # A type that is not exported still counts if an exported declaration uses it.
    for name, file, node in pending:
        own = list(_facts_of(node))
        found |= {f"{name} {fact}" for fact in own}
        for used in re.findall(r"\b[A-Z]\w+", " ".join(own)):
            if (file, used) not in visited:
                visited.add((file, used))
                pending += _lookup(file, used)
    return found
