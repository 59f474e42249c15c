"""The fenced locks in examples/, against scripted replies and through a failover.

Usage: fenced_locks.py SERVER_BINARY PEERS, where scripts/clients has installed the clients in PEERS.

Each example runs in a program that answers every line of its input with one line:

    acquire KEY PORTS TTL_MS WAIT_MS    the token, or "error …". Several PORTS are Sentinels; tls:PORT has TLS
    crowd KEYS PORTS TTL_MS WAIT_MS     how many of these requests, one for each of KEYS, get their lock
    remaining KEY                       the milliseconds for which the lock is certainly held
    lost KEY                            whether the holder has been told of its loss
    release KEY

A lock that must stay held has a TTL longer than the test, unless its renewal is what is checked.
"""
import itertools
import os
import socket
import socketserver
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from nodes import HERE, Cluster, wait_until

LONG_MS = 600_000
SHORT_MS = 3_000
WAIT_MS = 90_000
# The examples allow 1 % for the drift of clocks.
VALIDITY_MS = LONG_MS * 0.99
REPLY_DELAY_MS = 1_000


class Example:
    def __init__(self, name, command, cleanup):
        self.name = name
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True)
        cleanup.push(self.end)

    def end(self, failure, *_):
        self.process.kill()
        if failure:
            self.log.seek(0)
            print(self.log.read()[-4000:], file=sys.stderr)

    def ask(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def expect(self, condition, what):
        if not condition:
            sys.exit(f"fenced lock in {self.name}: not true: {what}")

    def acquire(self, key, ports, ttl_ms=LONG_MS):
        answer = self.ask("acquire", key, ports, ttl_ms, WAIT_MS)
        self.expect(answer.isdigit(), f"{key} is granted: {answer}")
        return int(answer)

    def remaining_ms(self, key):
        return int(self.ask("remaining", key))

    def await_renewal(self, key):
        seen = [self.remaining_ms(key)]

        def has_grown():
            seen.append(self.remaining_ms(key))
            return seen[-1] > seen[-2]

        wait_until(f"{self.name} renews {key}", has_grown)

    def await_loss(self, key):
        wait_until(f"{self.name} notices the loss of {key}", lambda: self.ask("lost", key) == "true")
        self.expect(self.remaining_ms(key) == 0, "a lost lock has no time left")


class ScriptedServer(socketserver.ThreadingTCPServer):
    """Speaks RESP2, and answers each lock command with the next of its replies: bytes, or a function."""
    daemon_threads = True

    def __init__(self, replies, tls=None):
        super().__init__(("127.0.0.1", 0), ScriptedConnection)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.replies, self.requests, self.port = replies, [], self.server_address[1]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def owners(self, command):
        return [request[2] for request in self.requests if request[0] == command]

    def handle_error(self, request, address):
        """Clients hang up on replies that they no longer wait for."""


class ScriptedConnection(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.readline():
            request = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2].decode()
                       for _ in range(int(header[1:]))]
            self.server.requests.append(request)
            other = b"-ERR unknown command 'HELLO'" if request[0].upper() == "HELLO" else b"+OK"
            reply = next(self.server.replies.get(request[0], iter(())), other)
            self.wfile.write((reply() if callable(reply) else reply) + b"\r\n")


def check_replies(example):
    grant, errors = b"*2\r\n:7\r\n:1000", [b"-UNKNOWN perhaps", b"-TRYAGAIN no"]

    def late_grant():
        time.sleep(REPLY_DELAY_MS / 1000)
        return grant

    server = ScriptedServer({
        "LOCK.ACQUIRE": itertools.chain(errors, [b"*-1"], itertools.repeat(late_grant)),
        "LOCK.RENEW": itertools.cycle(errors),
    })
    example.expect(example.acquire("scripted", server.port) == 7, "the token is that of the grant")
    left_ms = example.remaining_ms("scripted")
    example.expect(left_ms <= VALIDITY_MS - REPLY_DELAY_MS, "validity counts from before the request")
    example.expect(len(set(server.owners("LOCK.ACQUIRE"))) == 1, "all attempts have one owner")
    wait_until("renewals go on after errors", lambda: len(server.owners("LOCK.RENEW")) > len(errors))
    example.expect(0 < example.remaining_ms("scripted") < left_ms, "errors neither end nor extend the lock")
    server.replies["LOCK.RENEW"] = itertools.repeat(b":8")
    example.await_loss("scripted")

    server.replies["LOCK.ACQUIRE"] = iter([errors[0], b"-NOPERM no"])
    server.replies["LOCK.RELEASE"] = itertools.repeat(b":1")
    example.expect("NOPERM" in example.ask("acquire", "refused", server.port, LONG_MS, WAIT_MS), "NOPERM is final")
    example.expect(server.owners("LOCK.RELEASE") == server.owners("LOCK.ACQUIRE")[-1:], "it releases a possible grant")


def self_signed(directory):
    key, certificate = f"{directory}/key.pem", f"{directory}/cert.pem"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-subj", "/CN=untrusted", "-addext", "subjectAltName=IP:127.0.0.1",
                    "-keyout", key, "-out", certificate], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


def check_causes(example, tls):
    answer = example.ask("acquire", "untrusted", f"tls:{ScriptedServer({}, tls).port}", LONG_MS, LONG_MS)
    example.expect("certificate" in answer, f"an untrusted certificate ends the wait, and is named: {answer}")
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        answer = example.ask("acquire", "dead", dead.getsockname()[1], LONG_MS, 1000)
    example.expect("connection refused" in answer.lower(), f"a dead server is named: {answer}")


def check_crowd(example, leader):
    """Waiters for one lock, or for many, must leave connections for releases and for other locks."""
    one = ",".join([f"crowd-{example.name}"] * 100)
    granted = example.ask("crowd", one, leader.port, LONG_MS, WAIT_MS)
    example.expect(granted == "100", f"100 requests get one lock in turn, not {granted}")

    many = [f"busy-{example.name}-{number}" for number in range(50)]
    for key in many:
        leader.client.execute_command("LOCK.ACQUIRE", key, "other", LONG_MS)
    bystander = f"bystander-{example.name}"
    example.acquire(bystander, leader.port, SHORT_MS)
    granted = example.ask("crowd", ",".join(many), leader.port, LONG_MS, SHORT_MS + 1000)
    example.expect(granted == "0", "held locks are refused")
    example.expect(example.ask("lost", bystander) == "false", "a lock is renewed while others are awaited")
    example.ask("release", bystander)


def kill_leader(cluster):
    leader = cluster.leader()
    leader.process.kill()
    leader.process.wait()


def check_failover(examples, cluster):
    ports = ",".join(str(node.port) for node in cluster.nodes)
    tokens = {example: example.acquire(example.name, ports) for example in examples}
    kill_leader(cluster)
    client = cluster.leader().client
    # The second renewal was certainly sent after the kill.
    for example in examples * 2:
        example.await_renewal(example.name)
    for holder, rival in zip(examples, reversed(examples), strict=True):
        key = holder.name
        holder.expect(holder.ask("lost", key) == "false", "the lock survives a failover")
        wait_until("the token is still valid", lambda key=key, token=tokens[holder]:
                   client.execute_command("LOCK.CHECK", key, token))
        rival.expect(rival.ask("acquire", key, ports, LONG_MS, 200).startswith("error"), "a held lock is refused")
        wait_until("the lock is released", lambda holder=holder, key=key:
                   holder.ask("release", key) and not client.exists(key))
        holder.expect(holder.ask("lost", key) == "false", "a release is no loss")
        rival.expect(rival.acquire(key, ports) > tokens[holder], "tokens grow")
        wait_until("the lock is broken", lambda key=key: client.delete(key) is not None)
        rival.await_loss(key)

    # Without a majority nobody denies the lock, so only the holder's own deadline ends it.
    for example in examples:
        example.acquire(f"short-{example.name}", ports, SHORT_MS)
    kill_leader(cluster)
    for example in examples:
        example.await_loss(f"short-{example.name}")


def installed(peers, cleanup):
    """Yields the name and the command of each example that can run."""
    if os.path.exists(f"{peers}/go-redis"):
        yield "Go", [f"{peers}/go-redis", "locks"]
    else:
        print("!!! SKIPPED: the fenced lock in Go: not installed", file=sys.stderr)
    if os.path.exists(f"{peers}/java"):
        classes = cleanup.enter_context(tempfile.TemporaryDirectory())
        subprocess.run(["javac", "--release=25", "-J-XX:TieredStopAtLevel=1",
                        "-Xlint:all,-path,-classfile", "-Werror", "-proc:none",
                        "-cp", f"{peers}/java/*", "-d", classes, f"{HERE}/java/FencedLocks.java",
                        f"{HERE}/../../examples/java/FencedLock.java"], check=True)
        yield "Java", ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{classes}:{peers}/java/*", "FencedLocks"]
    else:
        print("!!! SKIPPED: the fenced lock in Java: not installed", file=sys.stderr)


def main(binary, peers):
    with ExitStack() as cleanup:
        examples = [Example(name, command, cleanup) for name, command in installed(peers, cleanup)]
        with ThreadPoolExecutor() as threads:
            list(threads.map(check_replies, examples))
            tls = self_signed(cleanup.enter_context(tempfile.TemporaryDirectory()))
            list(threads.map(check_causes, examples, itertools.repeat(tls)))
        cluster = Cluster(binary, "--sentinel", "yes", "--bind", "127.0.0.1")
        cleanup.callback(cluster.stop)
        for example in examples:
            check_crowd(example, cluster.leader())
        check_failover(examples, cluster)
    print(f"fenced locks in {', '.join(example.name for example in examples)}: ok")


main(*sys.argv[1:])
