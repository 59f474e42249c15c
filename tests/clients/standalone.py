"""Libraries that ask a server what it is, with their default options on each node of a cluster.

Usage: standalone.py SERVER_BINARY PEERS, where scripts/clients has installed the clients in PEERS.

valkey-glide runs in this process, rueidis and Centrifuge in the program of standalone/.
"""
import importlib.util
import os
import subprocess
import sys
from contextlib import ExitStack

from nodes import Cluster


def check_glide(port):
    from glide_sync import Batch, GlideClient, GlideClientConfiguration, NodeAddress

    # Only the timeout differs from the default, whose 250 ms a busy machine can miss.
    client = GlideClient.create(
        GlideClientConfiguration([NodeAddress("127.0.0.1", port)], request_timeout=30_000))
    client.mset({"a": "1", "b": "2"})
    batch = Batch(is_atomic=True).incr("a").incr("b")
    got = client.mget(["a", "b"]), client.exec(batch, raise_on_error=True)
    client.close()
    if got != ([b"1", b"2"], [2, 3]):
        sys.exit(f"valkey-glide at port {port}: got {got}")


def main(binary, peers):
    with ExitStack() as cleanup:
        cluster = Cluster(binary)
        cleanup.callback(cluster.stop)
        ports = [node.port for node in cluster.nodes]
        if importlib.util.find_spec("glide_sync"):
            for port in ports:
                check_glide(port)
            print("valkey-glide: ok")
        else:
            print("!!! SKIPPED: valkey-glide: not installed", file=sys.stderr)
        if os.path.exists(f"{peers}/standalone"):
            for here, there in zip(ports, ports[1:] + ports[:1], strict=True):
                subprocess.run([f"{peers}/standalone", f"127.0.0.1:{here}", f"127.0.0.1:{there}"], check=True)
            print("rueidis and Centrifuge: ok")
        else:
            print("!!! SKIPPED: rueidis and Centrifuge: not installed", file=sys.stderr)


main(*sys.argv[1:])
