"""api_python.py RELEASED CURRENT: prints what breaks a program written for the first package."""

from __future__ import annotations

import sys

import griffe


def main(released: str, current: str) -> int:
    old, new = (
        griffe.load("redlock_client", search_paths=[place], allow_inspection=False)
        for place in (released, current)
    )
    # The value of an attribute is an expression of the source, which can be written in many ways.
    breakages = [
        breakage
        for breakage in griffe.find_breaking_changes(old, new)
        if breakage.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    ]
    for breakage in breakages:
        print(breakage.explain())
    return 1 if breakages else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
