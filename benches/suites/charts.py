"""Has benches/charts/draw.py draw a picture, in an environment with matplotlib."""

import json
from pathlib import Path

from harness.processes import ROOT, output

from . import libraries

PLACE = ROOT / "benches/charts"


def install() -> Path:
    return libraries.environment("charts", *(PLACE / "requirements.txt").read_text().split())


def draw(path: Path, chart: str = "bars", **data: object) -> None:
    output([str(install() / "python"), "-B", str(PLACE / "draw.py"), chart, str(path)], json.dumps(data))
