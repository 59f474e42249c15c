"""Connecting and closing, with and without TLS, and values over TLS."""

import socket
import ssl
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from harness.client import Client, encode
from harness.deployments import Node
from harness.processes import TIMEOUT_S, Failure

from ..clients.raw import exchange
from ..tls import TlsPort
from .work import Side, Turn, ask_each, for_clients, repeating

COUNTS = (1, 50)
PING, PONG = encode(["PING"]), b"+PONG\r\n"


def dial(node: Node, port: str) -> socket.socket:
    connection = socket.create_connection((node.host.address, int(port)), TIMEOUT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def visit(count: int, connect: Callable[[], socket.socket]) -> int:
    """Opens so many connections, sends a PING on each, and closes them."""
    with ExitStack() as stack:
        for connection in [stack.enter_context(connect()) for _ in range(count)]:
            exchange(connection, PING, PONG)
    return count


def connecting(side: Side, count: int) -> Turn:
    node = side.start()
    return repeating(node, lambda: visit(count, partial(dial, node, node.port)))


class TlsServer:
    def __init__(self, side: Side) -> None:
        self.tls = TlsPort(side.bench.site.directory)
        self.node = side.start(*self.tls.directives)
        self.context = ssl.create_default_context(cafile=self.tls.certificate)

    def connect(self, session: ssl.SSLSession | None = None) -> ssl.SSLSocket:
        return self.context.wrap_socket(dial(self.node, self.tls.port), server_hostname=self.node.host.address, session=session)


def handshakes(side: Side, count: int) -> Turn:
    server = TlsServer(side)
    return repeating(server.node, lambda: visit(count, server.connect))


def resumed_handshakes(side: Side, count: int) -> Turn:
    server = TlsServer(side)
    sessions: list[ssl.SSLSession | None] = [None] * count

    def step() -> int:
        for nth, session in enumerate(sessions):
            with server.connect(session) as connection:
                if session and not connection.session_reused:
                    raise Failure(f"{side.command[0]} has not resumed a session")
                # The ticket for the next connection arrives before this reply.
                exchange(connection, PING, PONG)
                sessions[nth] = connection.session
        return count

    step()
    return repeating(server.node, step)


def values(command: str, length: int, side: Side, count: int) -> Turn:
    server, value = TlsServer(side), "v" * length
    address, tls = server.node.host.address, server.tls
    clients = [server.node.stack.enter_context(Client(address, tls.port, tls.certificate)) for _ in range(count)]
    clients[0].call("SET", "k", value)
    words = ["SET", "k", value] if command == "SET" else ["GET", "k"]
    return repeating(server.node, lambda: ask_each(clients, lambda: words))


WORKS = [
    *for_clients("connect and close by {}", COUNTS, connecting),
    *for_clients("TLS handshake by {}", COUNTS, handshakes),
    *for_clients("TLS handshake resumed by {}", COUNTS, resumed_handshakes),
    *for_clients("TLS GET of 16 bytes from {}", COUNTS, partial(values, "GET", 16)),
    *for_clients("TLS GET of 100 kB from {}", COUNTS, partial(values, "GET", 100_000)),
    *for_clients("TLS SET of 100 kB from {}", COUNTS, partial(values, "SET", 100_000)),
]
