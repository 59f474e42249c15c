"""What a load is: a cycle of commands that can be repeated for ever, and the data that it needs.

Commands are written as in a shell, with `;` between them. `$NAME` is one of the data's values, and `$N` the number of
one of its keys. `@NAME` is a list of arguments. A command of a fill that begins with `NAME =` keeps its reply as a value.
"""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

type Command = Sequence[bytes]
type Values = Mapping[str, bytes]


def parse(text: str) -> list[list[str]]:
    return [shlex.split(command) for command in text.split(";") if command.strip()]


@dataclass(frozen=True)
class Data:
    name: str
    # It runs once for each key.
    fill: str = ""
    keys: int = 1
    values: Mapping[str, str] = field(default_factory=dict)
    lists: Mapping[str, Sequence[object]] = field(default_factory=dict)
    # Whether --scale applies to `keys`.
    is_scaled: bool = False
    directives: Sequence[str] = ()

    def expand(self, words: Sequence[str], values: Values) -> Command:
        """`values` has `N`, and the replies that the fill has kept."""
        def value(match: re.Match[bytes]) -> bytes:
            name = match[1].decode()
            return values[name] if name in values else self.values[name].encode()

        command: list[bytes] = []
        for word in words:
            if word.startswith("@"):
                command += (str(each).encode() for each in self.lists[word[1:]])
            else:
                command.append(re.sub(rb"\$([A-Z]+)", value, word.encode()))
        return command


@dataclass(frozen=True)
class Load:
    name: str
    cycle: str
    data: Data

    def command_names(self) -> Iterator[str]:
        """Yields the first word of each command, and its first two, which may name a subcommand."""
        for words in parse(self.cycle):
            yield words[0]
            yield " ".join(words[:2])


def family(sizes: Sequence[Data], lines: str) -> list[Load]:
    """Returns a load for each line on each of the data. A line without `NAME:` is named after its commands."""
    loads = []
    for line in filter(None, map(str.strip, lines.splitlines())):
        name, has_name, cycle = line.partition(": ")
        if not has_name:
            cycle, name = line, "+".join(dict.fromkeys(words[0] for words in parse(line)))
        loads += [Load(f"{name} {data.name}".strip(), cycle, data) for data in sizes]
    return loads
