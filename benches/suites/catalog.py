"""All suites, by name."""

from .comparisons import (
    builds, default_run, durable, etcd, feed, fixed_rate, limit, locks, loopback, migration, mixed, server, zones)
from .costs import fragmentation, groups, month, restarts, sizing, soak, stalls
from .counts import instructions, round_trips
from .jobs import suite as jobs
from .overload import suite as overload
from .processor import suite as commands
from .serving import suite as serving

SUITES = {module.SUITE.name: module.SUITE for module in (
    zones, mixed, loopback, limit, fixed_rate, overload, jobs, round_trips, instructions, commands, serving, server, etcd, feed,
    groups, locks, migration, stalls, default_run, durable, restarts, fragmentation, sizing, month, soak, builds)}
