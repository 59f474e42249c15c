"""All suites, by name."""

from .comparisons import apps, builds, etcd, feed, first_look, latency, locks, migration, newer, server, zones
from .costs import fragmentation, groups, operations, soak, stalls
from .counts import instructions, round_trips

SUITES = {module.SUITE.name: module.SUITE for module in (
    zones, round_trips, instructions, server, etcd, feed, groups, apps, locks, first_look, latency, newer, migration,
    operations, stalls, fragmentation, soak, builds)}
