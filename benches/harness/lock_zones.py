"""scripts/bench-locks zones: native locks beside the SET NX recipe, on one cluster in three zones."""

from __future__ import annotations

import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from .deployments import Cluster, Site, slow_syncs
from .network import delayed
from .processes import TIMEOUT_S, Failure, output, unwind_on_signals
from .zones import LINK_DELAY_MS, SYNC_DELAY_MS, TASKS


def cluster_in_zones(stack: ExitStack, server: str) -> Cluster:
    scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    site = Site(stack, scratch, delayed(stack, scratch, LINK_DELAY_MS))
    return Cluster(site, [*slow_syncs(scratch, SYNC_DELAY_MS), server])


def compare(cluster: Cluster, examples: str, rounds: int, seconds: int) -> float:
    """Prints the figures, and returns the median ratio of native locks to the recipe's, each on one thread."""
    leader, term = cluster.leader(), cluster.term()
    address, load = f"{leader.host.address}:{leader.port}", [str(seconds), str(TASKS)]
    native: list[int] = []
    recipe: list[int] = []
    threaded: list[int] = []
    crate = ["CLUSTER=1", f"{examples}/bench", *load, f"redis://{address}"]
    sides = [(native, ["env", "THREADS=1", *crate]), (recipe, [f"{examples}/bench_set_nx", *load, address]),
             (threaded, ["env", *crate])]
    for _ in range(rounds):
        for rates, command in sides:
            rates.append(int(output([*leader.clients.prefix, *command], timeout_s=seconds + TIMEOUT_S).split()[0]))
        sides.reverse()
    if cluster.term() != term:
        raise Failure("there was an election: measure again on a quiet machine")
    ratios = [ours / theirs for ours, theirs in zip(native, recipe)]
    print(f"three nodes with a round trip of {cluster.round_trip_ms():.1f} ms, {TASKS} tasks, "
          f"acquire + release per second, median of {rounds} rounds of {seconds} s:")
    print(f"  redlock-client {median(native):.0f}, SET NX {median(recipe):.0f}: "
          f"{median(ratios):.2f} times as many ({min(ratios):.2f} to {max(ratios):.2f})")
    print(f"  redlock-client on tokio's multi-thread runtime {median(threaded):.0f}")
    return median(ratios)


def main(server: str, examples: str, rounds: str, seconds: str) -> None:
    unwind_on_signals()
    try:
        with ExitStack() as stack:
            if compare(cluster_in_zones(stack, server), examples, int(rounds), int(seconds)) < 1:
                sys.exit("fewer native locks than by SET NX")
    except Failure as failure:
        sys.exit(str(failure))


if __name__ == "__main__":
    main(*sys.argv[1:])
