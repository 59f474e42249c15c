"""Runs the applications through rounds of disturbances. scripts/applications starts it and has the usage."""
import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from redis import RedisError

from catalog import environment, recipes
from cluster import DISTURBANCES, Disturber
from judge import Application
from nodes import deployments, network, processes

# BullMQ takes up to 60 s to recover a stalled job, and an abandoned lock of Spring expires after 60 s.
TIMEOUT_S = 90
PAUSE_S = 1


def parse(names, disturbances, words, undisturbed_only):
    def subset_of(known):
        def subset(text):
            if not set(text.split(",")) <= set(known):
                raise argparse.ArgumentTypeError(f"choose from {', '.join(known)}")
            return [name for name in known if name in text.split(",")]
        return subset

    parser = argparse.ArgumentParser(prog="scripts/applications", allow_abbrev=False)
    parser.add_argument("binary")
    parser.add_argument("seconds", nargs="?", type=float, default=60)
    parser.add_argument("--only", type=subset_of(names))
    parser.add_argument("--disturb", type=subset_of(disturbances), default=disturbances)
    deployment = parser.add_mutually_exclusive_group()
    deployment.add_argument("--single", action="store_true")
    deployment.add_argument("--follower", action="store_true")
    options = parser.parse_intermixed_args(words)
    if not shutil.which(options.binary):
        parser.error(f"{options.binary} is not a program")
    if options.single or options.follower:
        options.disturb = ()
    if not options.only:
        options.only = [name for name in names if not (options.disturb and name in undisturbed_only)]
    return options


def wait_for(applications, missing, when):
    """Waits until `missing` lists nothing for each application. One that takes too long fails; the others go on."""
    began = time.monotonic()
    for application in applications:
        timeout_s = TIMEOUT_S + application.recipe.extra_time_s
        while application.is_working() and (left := missing(application)):
            if time.monotonic() > began + timeout_s:
                application.stalls.append(f"{when}, waited {timeout_s} s for {', '.join(left)[:200]}")
            time.sleep(PAUSE_S)


def wait_for_progress(applications, when):
    before = {one: one.progress() for one in applications}
    wait_for(applications, lambda one: sorted(set(one.recipe.kinds) - set(one.progress() - before[one])), when)


def disturb(cluster, applications, options, counts):
    """Runs whole rounds until the time is up and the slow kinds of work are done."""
    began = time.monotonic()
    while True:
        for kind in options.disturb:
            started, clock = time.monotonic(), time.strftime("%X")
            what = getattr(cluster, kind)()
            print(f"{clock} {what} ({time.monotonic() - started:.1f} s)")
            time.sleep(PAUSE_S)
            cluster.settle()
            counts[kind] += 1
        wait_for_progress(applications, f"after {sum(counts.values())} disturbances")
        working = [one for one in applications if one.is_working()]
        is_slow_done = all(one.progress()[kind] for one in working for kind in one.recipe.slow_kinds)
        if not working or time.monotonic() - began > options.seconds + (0 if is_slow_done else TIMEOUT_S):
            return


def start_undisturbed(options: argparse.Namespace, directory: Path, cleanup: ExitStack) -> deployments.Node:
    """Returns the node to which the applications connect."""
    site = deployments.Site(cleanup, directory, network.Network())
    if options.follower:
        return deployments.Cluster(site, [options.binary]).follower()
    return deployments.one_server(site, [options.binary]).leader()


def run(chosen, peers, options, directory, cleanup):
    """Returns what has failed."""
    cluster = Disturber(options.binary, directory, cleanup) if options.disturb else None
    gateway = cluster.gateway if cluster else start_undisturbed(options, directory, cleanup)
    variables = environment(peers, network.Host().address, gateway.port)
    applications = [Application(name, recipe, directory, variables, cleanup) for name, recipe in chosen.items()]
    print(f"{', '.join(chosen)} connect to port {gateway.port}")
    wait_for_progress(applications, "at the start")
    failed, counts = [], Counter()
    try:
        disturb(cluster, applications, options, counts)
    except (SystemExit, RedisError, processes.Failure) as failure:
        print(f"FAILED: {failure}")
        failed.append("a disturbance")
    for application in applications:
        application.stop()
    wait_for(applications, Application.unfinished, "at the end")
    print("\ndisturbances:", ", ".join(f"{counts[kind]} {kind}" for kind in options.disturb) or "none")
    for application in applications:
        application.show()
    return failed + (cluster.exits() if cluster else []) + [one.name for one in applications if one.faults()]


def main(peers, words):
    sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    known = recipes(peers)
    options = parse(list(known), DISTURBANCES, words, [name for name in known if known[name].needs_exact_watch])
    skipped = [name for name in options.only if not (peers / known[name].needs / "installed").exists()]
    for name in skipped:
        print(f"!!! SKIPPED: {name}: it cannot be installed here ({peers / known[name].needs}.log)", file=sys.stderr)
    chosen = {name: known[name] for name in options.only if name not in skipped}
    if not chosen:
        sys.exit("applications: none can run")
    directory = Path(tempfile.mkdtemp(prefix="holdfast-applications-"))
    print(f"the logs are in {directory}, and stay there after a failure")
    with ExitStack() as cleanup:
        failed = run(chosen, peers, options, directory, cleanup)
    print(f"applications: {len(failed)} failed ({', '.join(failed)}), {len(skipped)} skipped ({', '.join(skipped)})")
    if failed:
        sys.exit(1)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
