"""The generated blocks of docs/reference/benchmarks.md.

A block stands between `<!-- scripts/bench ARGUMENTS -->` and `<!-- end -->`, so the page itself says what is measured
for it. Nothing outside the blocks is ever changed.
"""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

from harness.processes import ROOT, Failure

from .build import Build

PATH = ROOT / "docs/reference/benchmarks.md"
BEGIN, END = "<!-- scripts/bench ", "<!-- end -->"
BLOCK = re.compile(rf"^{BEGIN}([^\n]+) -->\n((?:(?!{BEGIN}).)*?)^{END}$", re.M | re.S)
COMMIT = re.compile(r"; commit ([^;]+);")


@dataclass(frozen=True)
class Block:
    command: str
    text: str

    @property
    def arguments(self) -> list[str]:
        return shlex.split(self.command)

    @property
    def commit(self) -> str | None:
        """The commit of its figures, if it has any."""
        return found[1] if (found := COMMIT.search(self.text)) else None


def caption(command: str, turns: str, build: Build, circumstances: str) -> str:
    return f"`scripts/bench {command}`: {turns}; profile `{build.profile}`; commit {build.commit}; {circumstances}."


class Page:
    def __init__(self, path: Path = PATH) -> None:
        self.path = path

    def blocks(self) -> list[Block]:
        text = self.path.read_text()
        found = [Block(*match.groups()) for match in BLOCK.finditer(text)]
        if not text.count(BEGIN) == text.count(END) == len({block.command for block in found}):
            raise Failure(f"{self.path.name}: each block needs a command of its own, and `{END}` after it")
        return found

    def of_other_commits(self, commit: str) -> list[Block]:
        return [block for block in self.blocks() if block.commit not in (None, commit)]

    def write(self, command: str, text: str) -> None:
        """Replaces the text of one block. The page is read anew, and is never left half written."""
        if command not in (block.command for block in self.blocks()):
            raise Failure(f"{self.path.name} has no block for `{command}`")
        block = f"{BEGIN}{command} -->\n\n{text}\n\n{END}"
        draft = self.path.with_suffix(".draft")
        draft.write_text(BLOCK.sub(lambda match: block if match[1] == command else match[0], self.path.read_text()))
        draft.replace(self.path)

    def clear_other_commits(self, commit: str) -> None:
        for block in self.of_other_commits(commit):
            self.write(block.command, f"Not measured yet: run `scripts/bench {block.command} --write`.")
