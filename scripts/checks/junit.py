"""For results.bash: prints outcome, name and reason of each test in a JUnit report, separated by tabs."""

import re
import sys
from xml.etree import ElementTree

# What tests/skip prints. It has already failed the test if a required tool is missing.
RUST_SKIP = re.compile(r"^!!! SKIPPED: (?:\S+: )?(.*)", re.MULTILINE)


def outcome_and_reason(case: ElementTree.Element) -> tuple[str, str]:
    if case.find("failure") is not None or case.find("error") is not None:
        return "failed", ""
    if (skipped := case.find("skipped")) is not None:
        return "skip", " ".join(skipped.get("message", "").split())
    if reasons := RUST_SKIP.findall("\n".join(case.itertext())):
        return "unsupported", " | ".join(dict.fromkeys(reasons))
    return "passed", ""


def main(report: str) -> None:
    cases = list(ElementTree.parse(report).iter("testcase"))
    if not cases:
        sys.exit(f"{report} has no test")
    for case in cases:
        outcome, reason = outcome_and_reason(case)
        print(outcome, f"{case.get('classname')} {case.get('name')}", reason, sep="\t")


if __name__ == "__main__":
    main(sys.argv[1])
