"""Lists the public API of the Rust library, one fact per line.

This script parses the sources without compiling them. So it does not see auto traits, and for a type that a
macro defines it sees only the name.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

_PARSER = Parser(Language(tree_sitter_rust.language()))
_CRATES = {"wiber_client": "node/client", "wiber_protocol": "node/protocol", "wiber_tls": "node/tls"}
#: A path such as `("wiber_client", "group", "Group")`.
Name = tuple[str, ...]


def _tokens(node: Node) -> Iterator[str]:
    """Yields the tokens of `node`, except those that do not affect callers: comments, parameter names, and the
    module paths of types.
    """
    if node.type in ("parameter", "scoped_type_identifier", "self_parameter") and node.children[0].type != "&":
        yield from _tokens(node.children[-1])
    elif not node.type.endswith(("comment", "attribute_item")) and node.type not in (",", ";"):
        if not node.children:
            yield (node.text or b"").decode()
        for child in node.children:
            yield from _tokens(child)


@dataclass
class _Item:
    node: Node
    attributes: str

    def text(self, field: str) -> str:
        found = self.node.child_by_field_name(field)
        return " ".join(_tokens(found)) if found else ""

    @property
    def is_public(self) -> bool:
        has_pub = any(child.text == b"pub" for child in self.node.children)
        return (has_pub or self.node.type == "enum_variant") and "doc(hidden)" not in self.attributes

    @property
    def members(self) -> list["_Item"]:
        body = self.node.child_by_field_name("body")
        return list(_items(body)) if body else []

    @property
    def head(self) -> str:
        """The declaration without its body or value."""
        hidden = [self.node.child_by_field_name(field) for field in ("body", "value")]
        parts = [of for of in self.node.children if of not in hidden or self.node.type == "enum_variant"]
        return " ".join(token for part in parts for token in _tokens(part))


def _items(parent: Node) -> Iterator[_Item]:
    attributes = ""
    for node in parent.named_children:
        if node.type == "attribute_item":
            attributes += (node.text or b"").decode()
        elif not node.type.endswith("comment"):
            if "cfg(test)" not in attributes:
                yield _Item(node, attributes)
            attributes = ""


def _imports(node: Node, prefix: Name = ()) -> Iterator[tuple[str, Name]]:
    def path(of: Node) -> Name:
        return prefix + tuple((of.text or b"").decode().split("::"))

    parts = node.named_children
    if node.type == "scoped_use_list":
        yield from _imports(parts[-1], path(parts[0]))
    elif node.type == "use_list":
        for part in parts:
            yield from _imports(part, prefix)
    elif node.type == "use_as_clause":
        yield path(parts[1])[-1], path(parts[0])
    else:
        whole = prefix if node.type == "self" else path(node)
        yield whole[-1], whole


class _Crates:
    def __init__(self, root: Path) -> None:
        self._defined: dict[Name, _Item] = {}
        self._imported: dict[Name, Name] = {}
        self._exported = defaultdict[Name, list[str]](list)
        self._impls = defaultdict[Name, list[_Item]](list)
        for crate, folder in _CRATES.items():
            source = root / folder / "src"
            self._add((crate,), source, _PARSER.parse((source / "lib.rs").read_bytes()).root_node)
        for name in list(self._impls):
            impls = self._impls.pop(name)
            self._impls[self._resolve(name)] += impls

    def _add(self, module: Name, folder: Path, body: Node) -> None:
        for item in _items(body):
            names = [name] if (name := item.text("name")) else []
            if item.node.type == "use_declaration":
                for alias, path in _imports(item.node.named_children[-1]):
                    self._imported[(*module, alias)] = path if path[0] in _CRATES else module + path
                    names.append(alias)
            elif item.node.type == "impl_item":
                self._impls[(*module, item.text("type").split()[0])].append(item)
            elif item.node.type == "mod_item":
                inner = item.node.child_by_field_name("body")
                inner = inner or _PARSER.parse((folder / f"{name}.rs").read_bytes()).root_node
                self._add((*module, name), folder / name, inner)
            elif name:
                self._defined[(*module, name)] = item
            if item.is_public:
                self._exported[module] += names

    def _resolve(self, path: Name, visited: frozenset[Name] = frozenset()) -> Name:
        found: Name = ()
        for part in path:
            found = {"self": found, "super": found[:-1], "crate": found[:1]}.get(part, (*found, part))
            if found in self._imported and found not in visited:
                found = self._resolve(self._imported[found], visited | {found})
        return found

    def facts(self, path: Name) -> Iterator[str]:
        own, shown = self._resolve(path), "::".join(path)
        yield f"{shown} exists"
        for name in self._exported[own]:
            yield from self.facts((*path, name))
        if item := self._defined.get(own):
            yield from (f"{shown} {fact}" for fact in _facts_of(item))
        for impl in self._impls[own]:
            if trait := impl.text("trait"):
                yield f"{shown} implements {trait}"
            yield from (f"{shown} has {member.head}" for member in impl.members if member.is_public)


def _facts_of(item: _Item) -> Iterator[str]:
    yield f"is {item.head}"
    for derived in re.findall(r"derive\(([^)]*)", item.attributes):
        yield from (f"implements {trait}" for trait in re.findall(r"\w+\b(?!:)", derived))
    members = item.members
    if item.node.type == "trait_item":
        yield from (f"has {member.head}" for member in members)
        yield f"requires only {sorted(of.text('name') for of in members if not of.text('body'))}"
    elif item.text("body").startswith("( pub"):
        yield f"has {item.text('body')}"
    elif item.node.type in ("struct_item", "enum_item"):
        yield from (f"has {member.head}" for member in members if member.is_public)
        if "non_exhaustive" not in item.attributes and all(member.is_public for member in members):
            yield f"is exhaustive, with {len(members)} members"


def facts(root: Path) -> set[str]:
    return set(_Crates(root).facts(("wiber_client",)))
