"""For scripts/mutants: makes a directory hold exactly the files named on standard input, separated by NUL.

A file whose content is right keeps its date. Any other gets the present one, because cargo overlooks a change
that carries an older date.
"""

import filecmp
import shutil
import sys
from pathlib import Path


def mirror(files: set[Path], directory: Path) -> None:
    for copy in list(directory.rglob("*")):
        if copy.is_file() and copy.relative_to(directory) not in files:
            copy.unlink()
    for file in files:
        copy = directory / file
        if not (copy.is_file() and filecmp.cmp(file, copy, shallow=False)):
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)


if __name__ == "__main__":
    mirror({file for file in map(Path, sys.stdin.read().split("\0")) if file.is_file()}, Path(sys.argv[1]))
