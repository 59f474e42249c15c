"""The servers that are measured, and what they consume."""

import csv
import os
import secrets
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .client import Client, as_text
from .network import Host, Network, free_port
from .processes import ROOT, TIMEOUT_S, Failure, output, processor_s, started, wait_until

SYNCED = ["--appendonly", "yes", "--appendfsync", "always"]
# Replicas start at once, and one that lags is not dropped and sent everything again.
REPLICATION = ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]
# Servers are at rest when they use at most this share of a core together, for this time.
REST_SHARE = 0.15
REST_S = 0.05
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
LEASE_READS = ["--raft-lease-reads", "yes"]


@dataclass(frozen=True)
class Credentials:
    """What a client needs for nodes that accept only TLS."""

    authority: Path
    password: str

    def environment(self) -> list[str]:
        """Returns the words before the command of one of our own clients that pass these to it."""
        return ["env", f"BENCH_CA={self.authority}", f"BENCH_PASSWORD={self.password}"]


@dataclass(frozen=True)
class Site:
    """What the nodes of a benchmark share. They end when `stack` does."""

    stack: ExitStack
    directory: Path
    network: Network
    credentials: Credentials | None = None


class Node:
    """A server process with a directory of its own."""

    def __init__(self, site: Site, host: Host, command: Sequence[str], port: str = "", directory: str = "") -> None:
        self.stack, self.host, self.clients = site.stack, host, site.network.clients
        self.port = port or free_port()
        self.credentials = site.credentials
        # The arguments with which redis-cli and redis-benchmark reach it.
        self.target = ["-h", host.address, "-p", self.port]
        ports = ["--port", self.port]
        if site.credentials:
            self.target += ["--tls", "--cacert", str(site.credentials.authority), "-a", site.credentials.password]
            ports = ["--port", "0", "--tls-port", self.port]
        self.address = f"{host.address}:{self.port}"
        directory = directory or tempfile.mkdtemp(prefix=f"{Path(command[0]).name}-{self.port}-", dir=site.directory)
        self.log = Path(directory, "log")
        self.command = [*host.prefix, *command, *ports, "--bind", host.address, "--dir", directory,
                        "--save", "", "--protected-mode", "no"]
        self.start()

    def start(self) -> None:
        """Also starts it again, with its data, after it has ended."""
        with self.log.open("a") as log:
            self.process = self.stack.enter_context(started(self.command, stdout=log, stderr=subprocess.STDOUT))
        wait_until(f"the server on port {self.port} answers", lambda: not self.is_running() or self.ask("PING"))
        self.require_running()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def is_running(self) -> bool:
        return self.process.poll() is None

    def require_running(self) -> None:
        if not self.is_running():
            raise Failure(f"the server on port {self.port} has ended:\n{self.log.read_text()[-2000:]}")

    @contextmanager
    def connected(self) -> Iterator[Client]:
        with self.clients.entered():
            client = Client(self.host.address, self.port, self.credentials.authority if self.credentials else None)
        with client:
            if self.credentials:
                client.call("AUTH", self.credentials.password)
            yield client

    def connect(self) -> Client:
        """Returns a connection that lasts as long as the site."""
        return self.stack.enter_context(self.connected())

    def ask(self, *command: str) -> str:
        with self.connected() as client:
            return as_text(client.call(*command)).strip()

    def info(self, section: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.ask("INFO", section).splitlines() if ":" in line)

    def benchmark_row(self, arguments: Sequence[str], source: Host, timeout_s: float = TIMEOUT_S) -> dict[str, str]:
        """Returns the figures of redis-benchmark, which fails at the first error reply."""
        said = output([*source.prefix, "redis-benchmark", *self.target, "--csv", *arguments], timeout_s=timeout_s)
        return next(csv.DictReader(said.splitlines()))

    def benchmark(self, arguments: Sequence[str], source: Host, timeout_s: float = TIMEOUT_S) -> float:
        """Returns its requests per second."""
        return float(self.benchmark_row(arguments, source, timeout_s)["rps"])

    def children_s(self) -> float:
        """Returns the processor time of its children that have ended: Redis forks to rewrite its journal."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return sum(map(int, fields[13:15])) / TICKS_PER_S

    def processor_s(self) -> float:
        return processor_s(self.process)

    def memory_bytes(self, field: str = "VmRSS") -> int:
        """Returns its resident memory, or with `VmHWM` the peak of that."""
        words = Path(f"/proc/{self.process.pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) * 1024

    def written_bytes(self) -> int:
        """Returns what it and its ended children have sent to the disk."""
        words = Path(f"/proc/{self.process.pid}/io").read_text().split()
        return int(words[words.index("write_bytes:") + 1])

    def context_switches(self) -> tuple[int, int]:
        """Returns how often its threads have slept, and how often they were preempted."""
        sleeps = preemptions = 0
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            # A thread may have ended.
            with suppress(OSError):
                status = dict(line.split(":", 1) for line in (task / "status").read_text().splitlines())
                sleeps += int(status["voluntary_ctxt_switches"])
                preemptions += int(status["nonvoluntary_ctxt_switches"])
        return sleeps, preemptions


class Deployment:
    """Nodes that hold the same data. The first one takes the writes."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes

    def leader(self) -> Node:
        return self.nodes[0]

    def follower(self) -> Node:
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader)

    def term(self) -> int:
        """Returns a number that grows with each election."""
        return 0

    def processor_s_with_children(self) -> float:
        for node in self.nodes:
            node.require_running()
        return self.processor_s() + sum(node.children_s() for node in self.nodes)

    def processor_s(self) -> float:
        return sum(node.processor_s() for node in self.nodes)

    def idle_share(self, seconds: float) -> float:
        """Waits, and returns the share of a core that each node used meanwhile, on average."""
        before = self.processor_s()
        time.sleep(seconds)
        return (self.processor_s() - before) / seconds / len(self.nodes)

    @contextmanager
    def without_elections(self) -> Iterator[None]:
        term = self.term()
        yield
        if self.term() != term:
            raise Failure("there was an election: measure again on a quiet machine")

    def settle(self) -> None:
        """Waits for the work that a load has left behind, so that it is charged to this load and slows no other."""
        leader, mark = self.leader(), secrets.token_hex(8)
        leader.ask("SET", "settled", mark)
        wait_until("all nodes have the last write",
                   lambda: all(node.ask("GET", "settled") == mark for node in self.nodes if node is not leader))
        leader.ask("DEL", "settled")
        self.rest()

    def rest(self) -> None:
        wait_until("the servers come to rest", self.is_at_rest)

    def is_at_rest(self) -> bool:
        before = self.processor_s_with_children()
        time.sleep(REST_S)
        return (self.processor_s_with_children() - before <= REST_SHARE * REST_S
                and all(node.info("persistence").get("aof_rewrite_in_progress") != "1" for node in self.nodes))

    def round_trip_ms(self) -> float:
        """Returns the median time of a PING from the host of one node to another node."""
        figures = self.nodes[1].benchmark_row(["-c", "1", "-n", "50", "PING"], self.nodes[0].host)
        return float(figures["p50_latency_ms"])

    def delayed_round_trip_ms(self, delay_ms: int) -> float:
        """Prints and returns that time. Fails unless the links take `delay_ms` each way."""
        round_trip_ms = self.round_trip_ms()
        print(f"  a round trip between two nodes takes {round_trip_ms:.2f} ms", flush=True)
        if round_trip_ms < 2 * delay_ms:
            raise Failure("the links between the nodes are not delayed")
        return round_trip_ms


class RaftDeployment(Deployment):
    """Nodes that elect their leader."""

    def wait_until_caught_up(self) -> None:
        wait_until("all nodes have caught up",
                   lambda: all(node.info("raft")["raft_caught_up"] == "yes" for node in self.nodes))

    def leader(self, but: Node | None = None) -> Node:
        """Waits until a node leads group 0 with a majority. Does not ask `but`, which may hang."""
        found: list[Node] = []

        def look() -> list[Node]:
            states = ((node, node.info("raft")) for node in self.nodes if node is not but and node.is_running())
            found.extend(node for node, info in states if (info["raft_role"], info["raft_quorum"]) == ("leader", "yes"))
            return found

        wait_until("a node leads", look)
        return found[0]

    def term(self) -> int:
        return int(self.leader().info("raft")["raft_term"])


class Cluster(RaftDeployment):
    """Holdfast, with a node on each host of the network. The first one leads all groups until `rebalance`."""

    def __init__(self, site: Site, command: Sequence[str], groups: int = 1,
                 overrides: Mapping[int, Sequence[str]] | None = None) -> None:
        """`overrides` has other commands for single nodes, by their place."""
        raft = [*SYNCED, "--raft", "yes", "--raft-secret", secrets.token_hex(16)]
        super().__init__([Node(site, host, [*(overrides or {}).get(nth, command), *raft, "--raft-port", free_port()])
                          for nth, host in enumerate(site.network.nodes)])
        self.command = [*command, *raft]
        first, *others = self.nodes
        first.ask("RAFT.CLUSTER", "INIT", "GROUPS", str(groups))
        for node in others:
            node.ask("RAFT.CLUSTER", "JOIN", first.address)
        self.wait_until_caught_up()

    def add(self, site: Site) -> Node:
        """Starts one more node on loopback, and has it join."""
        node = Node(site, Host(), [*self.command, "--raft-port", free_port()])
        node.ask("RAFT.CLUSTER", "JOIN", self.leader().address)
        self.nodes = [*self.nodes, node]
        return node

    def rebalance(self) -> None:
        wait_until("the cluster is balanced", lambda: not self.nodes[0].ask("RAFT.CLUSTER", "REBALANCE"))


def primary_with_replicas(site: Site, command: Sequence[str],
                          directives: Callable[[Host], Sequence[str]] = lambda _: ()) -> Deployment:
    first, *others = site.network.nodes
    synced = [*command, *SYNCED, *REPLICATION]
    primary = Node(site, first, [*synced, *directives(first)])
    replicas = [Node(site, host, [*synced, *directives(host), "--replicaof", first.address, primary.port]) for host in others]
    wait_until("the replicas are in sync",
               lambda: all(node.info("replication")["master_link_status"] == "up" for node in replicas))
    return Deployment([primary, *replicas])


def one_server(site: Site, command: Sequence[str]) -> Deployment:
    return Deployment([Node(site, site.network.nodes[0], command)])


def set_sync_delay(scratch: Path, delay_ms: int) -> Path:
    """Changes the delay of `slow_syncs`, also for running servers. Returns the file that holds it."""
    (path := scratch / "sync-delay").write_text(str(delay_ms))
    return path


def slow_syncs(scratch: Path, delay_ms: int) -> list[str]:
    """Returns the words before a server's command that make each of its syncs take `delay_ms` longer."""
    library = scratch / "slow_disk.so"
    output(["cc", "-O2", "-shared", "-fPIC", "-o", str(library), str(ROOT / "tests/src/slow_disk.c"), "-ldl"])
    return ["env", f"LD_PRELOAD={library}", f"HOLDFAST_SLOW_DISK={set_sync_delay(scratch, delay_ms)}"]


def has_lease_reads(server: str) -> bool:
    """Whether this build of Holdfast accepts `LEASE_READS`. Says so if it does not."""
    try:
        output([server, *LEASE_READS, "--check"])
    except Failure as failure:
        # The text begins with the command line.
        if "raft-lease-reads" not in str(failure).partition(" failed: ")[2]:
            raise
        print("  skipped, because this server refuses raft-lease-reads", flush=True)
        return False
    return True
