"""api_rust.py RELEASED CURRENT: prints what the crate in the first directory has and the second lacks.

It reads `pub` items as they are written, which are the API because the crate has no unreachable
ones. So it also reports a signature that has only become more general: list that in `COMPATIBLE`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

# Released items, and what has taken their place without breaking a program.
COMPATIBLE: dict[str, str] = {}

Item = tuple[str, str]
"""What a program can rely on, and the `cfg` that it needs."""

TYPES = ("struct_item", "enum_item", "trait_item", "type_item")


def text(node: Node | None) -> str:
    """The source of a node, whatever its line breaks."""
    source = node.text.decode() if node is not None and node.text else ""
    source = re.sub(r"\s+", " ", re.sub(r"//.*", "", source))
    return re.sub(r"(?<=[(<]) |,? (?=[)>}])|,$", "", source)


def field(node: Node, name: str) -> str:
    return text(node.child_by_field_name(name))


def is_public(node: Node) -> bool:
    return any(child.type == "visibility_modifier" and text(child) == "pub" for child in node.children)


def members(body: Node | None) -> Iterator[tuple[Node, str]]:
    """The items of a file or block, each with its attributes."""
    attributes = ""
    for node in body.named_children if body is not None else []:
        if node.type == "attribute_item":
            attributes += text(node)
        elif not node.type.endswith("comment"):
            if "doc(hidden)" not in attributes and "cfg(test)" not in attributes:
                yield node, attributes
            attributes = ""


def cfg(attributes: str) -> str:
    return "".join(re.findall(r"#\[cfg\(.*?\)\]", attributes))


def signature(node: Node) -> str:
    """A function without the names of its parameters, or a constant without its value."""
    if not node.type.startswith("function"):
        return f"{field(node, 'name')}: {field(node, 'type')}"
    types = [
        field(parameter, "type") or text(parameter).removeprefix("mut ")
        for parameter, _ in members(node.child_by_field_name("parameters"))
    ]
    rest = {child.type: text(child) for child in node.children}
    return (
        f"{field(node, 'name')}{field(node, 'type_parameters')}({', '.join(types)})"
        f" -> {field(node, 'return_type') or '()'} {rest.get('where_clause', '')}"
        f" {'async' * ('async' in rest.get('function_modifiers', ''))}"
    ).strip()


def of_type(node: Node, attributes: str) -> Iterator[str]:
    name = field(node, "name")
    yield f"{node.type.removesuffix('_item')} {name}{field(node, 'type_parameters')}"
    for derived in re.findall(r"derive\((.*?)\)", attributes):
        yield from (f"{name}: {trait}" for trait in derived.split(", "))
    parts = [part for part, _ in members(node.child_by_field_name("body"))]
    for part in parts:
        if part.type == "enum_variant":
            yield f"{name}::{text(part)}"
        elif node.type == "trait_item" or is_public(part):
            yield f"{name}::{signature(part)}"
    if node.type == "enum_item" and "non_exhaustive" not in attributes:
        yield f"{name} has only {sorted(field(part, 'name') for part in parts)}"
    if node.type == "trait_item":
        needed = [field(part, "name") for part in parts if part.child_by_field_name("body") is None]
        yield f"{name} requires only {sorted(needed)}"


def of_impl(node: Node, public: set[str]) -> Iterator[Item]:
    name = field(node, "type").partition("<")[0]
    if name not in public:
        return
    if trait := field(node, "trait"):
        yield f"{name}: {re.sub(r'^([a-z_]+::)+', '', trait)}", ""
    for member, attributes in members(node.child_by_field_name("body")):
        if is_public(member):
            yield f"{name}::{signature(member)}", cfg(attributes)


def api(crate: Path) -> set[Item]:
    parser = Parser(Language(tree_sitter_rust.language()))
    # The stand-in for TLS would hide a removal from the real module. scripts/packages compiles it.
    files = [
        file
        for file in (crate / "src").rglob("*.rs")
        if "bin" not in file.relative_to(crate).parts and file.name != "no_tls.rs"
    ]
    nodes = [item for file in files for item in members(parser.parse(file.read_bytes()).root_node)]
    public = {field(node, "name") for node, _ in nodes if node.type in TYPES and is_public(node)}
    features = (crate / "Cargo.toml").read_text().partition("[features]")[2].partition("\n[")[0]
    found = {(f"feature {name}", "") for name in re.findall(r"(?m)^([\w-]+) =", features)}
    for node, attributes in nodes:
        needs = cfg(attributes)
        if node.type == "impl_item":
            found.update((item, needs + own) for item, own in of_impl(node, public))
        elif not is_public(node):
            continue
        elif node.type in TYPES:
            found.update((item, needs) for item in of_type(node, attributes))
        elif node.type == "use_declaration":
            names = re.findall(r"(\w+) ?(?:[,}]|$)", field(node, "argument"))
            found.update((f"use {name}", needs) for name in names)
        elif node.type == "mod_item":
            found.add((f"mod {field(node, 'name')}", needs))
        else:
            found.add((signature(node), needs))
    return found


def main(released: str, current: str) -> int:
    promised, present = api(Path(released)), api(Path(current))
    assert ("use RedLock", "") in promised, "the released crate was not understood"
    gone = [
        f"{item} {needs}".strip()
        for item, needs in sorted(promised)
        if not {(one, when) for one in (item, COMPATIBLE.get(item)) for when in (needs, "")} & present
    ]
    for line in gone:
        print(f"removed, changed, or behind a feature: {line}")
    return 1 if gone else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
