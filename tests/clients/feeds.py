"""Runs the examples of docs/using/feeds.md with redis-py. Each `print` must print what its comment says.

Usage: feeds.py PORT
"""
import contextlib
import io
import re
import sys
from pathlib import Path
from typing import Any


def main(port: str) -> None:
    page = (Path(__file__).parents[2] / "docs/using/feeds.md").read_text()
    examples = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert len(examples) == 3, f"{len(examples)} examples"
    names: dict[str, Any] = {}
    for example in examples:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            exec(example.replace("port=6379", f"port={port}"), names)
        expected = re.findall(r"^print\(.*\)  # (.*)$", example, re.MULTILINE)
        assert expected and output.getvalue().splitlines() == expected, output.getvalue()

    # The watcher of the first example falls behind MAXLEN, and then meets a reset.
    client, config = names["r"], names["config"]
    for _ in range(1001):
        client.incr("cfg:limit")
    assert next(config) == {"cfg:limit": "1021", "cfg:mode": "fast"}
    client.flushdb()
    assert next(config) == {}
    for feed in ["feed:cfg", "feed:svc", "feed:carts"]:
        client.execute_command("FEED.DROP", feed)
    print("the examples of change feeds: ok")


main(*sys.argv[1:])
