"""A connection for clients whose own cost must stay small: they send prepared bytes, and parse no replies."""

import os
import socket
import ssl


def encode(line: str) -> bytes:
    words = line.encode().split()
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def exchange(connection: socket.socket, request: bytes, expected: bytes) -> None:
    connection.sendall(request)
    reply = b""
    while reply != expected:
        reply += (part := connection.recv(1 << 16))
        if not part or not expected.startswith(reply):
            raise ValueError(f"the server answered {reply[:200]!r}")


def connect(host: str, port: str) -> socket.socket:
    """Uses TLS and logs in if the environment has credentials."""
    connection = socket.create_connection((host, int(port)))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if authority := os.environ.get("BENCH_CA"):
        connection = ssl.create_default_context(cafile=authority).wrap_socket(connection, server_hostname=host)
        exchange(connection, encode(f"AUTH {os.environ['BENCH_PASSWORD']}"), b"+OK\r\n")
    return connection
