"""Prints the tests that a Rust program runs by default, read from its sources: `test_names.py ROOT.rs`.

It compiles nothing. So it relies on the layout of rustfmt, and misses tests whose names a macro makes.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent

ITEM = re.compile(
    r"^(?P<attributes>(?:#\[.*\n)*)(?:pub\S* )?(?:(?:async )?fn (?P<function>\w+)|mod (?P<module>\w+)(?:;| \{\n(?P<body>(?s:.*?))^\}))",
    re.MULTILINE,
)


def names(source: str, folder: Path) -> Iterator[str]:
    """The tests of a module whose submodules have their files in `folder`."""
    for item in ITEM.finditer(source):
        if module := item["module"]:
            files = (folder / f"{module}.rs", folder / module / "mod.rs")
            body = dedent(item["body"] or "") or "".join(file.read_text() for file in files if file.exists())
            yield from (f"{module}::{name}" for name in names(body, folder / module))
        elif re.search(r"#\[(tokio::)?test\b", item["attributes"]) and "#[ignore" not in item["attributes"]:
            yield item["function"]


if __name__ == "__main__":
    root = Path(sys.argv[1])
    print(*names(root.read_text(), root.parent), sep="\n")
