"""Servers that a benchmark starts, and connections to them."""
import os, re, shutil, socket, subprocess, sys, tempfile, threading, time
from pathlib import Path


class Conn:
    """A connection that loads data with pipelining and checks the first line of each reply."""

    def __init__(self, port):
        self.sock = socket.create_connection(("127.0.0.1", port), 120)

    @staticmethod
    def encode(args):
        parts = [b"*%d\r\n" % len(args)]
        for a in args:
            a = a.encode()
            parts.append(b"$%d\r\n%s\r\n" % (len(a), a))
        return b"".join(parts)

    def pipeline(self, commands):
        chunk = []
        for args in commands:
            chunk.append(self.encode(args))
            if len(chunk) == 500:
                self.exchange(chunk)
                chunk = []
        if chunk:
            self.exchange(chunk)

    def many(self, name, key, items):
        """Fills one key, a hundred items per command."""
        def commands():
            group = []
            for item in items:
                group.extend(item)
                if len(group) >= 200:
                    yield (name, key, *group)
                    group = []
            if group:
                yield (name, key, *group)
        self.pipeline(commands())

    def exchange(self, chunk):
        sender = threading.Thread(target=self.sock.sendall, args=(b"".join(chunk),))
        sender.start()
        got, data = 0, b""
        while got < len(chunk):
            part = self.sock.recv(1 << 16)
            if not part:
                sys.exit("bench: the server closed the connection while loading")
            got += part.count(b"\r\n")
            data += part
        sender.join()
        if data.startswith(b"-") or b"\n-" in data:
            sys.exit("bench: loading failed: " + data[data.find(b"-"):][:200].decode())

    def one(self, *args):
        self.sock.sendall(self.encode(args))
        data = self.sock.recv(1 << 16)
        if data.startswith(b"-"):
            raise RuntimeError(data.decode().strip())
        return data


class Server:
    next_port = 24500 + os.getpid() % 400
    data = None
    is_ours = False

    @staticmethod
    def free_port():
        while True:
            Server.next_port += 1
            # A closed connection of the load may still hold the port that Raft would take.
            with socket.socket() as clients, socket.socket() as members:
                try:
                    clients.bind(("127.0.0.1", Server.next_port))
                    members.bind(("127.0.0.1", Server.next_port + 10_000))
                except OSError:
                    continue
            return Server.next_port

    def __init__(self, name, binary, args):
        self.name, self.loaded = name, None
        self.port = Server.free_port()
        # The arguments with which redis-benchmark reaches this server.
        self.target = ["-p", str(self.port)]
        self.dir = tempfile.mkdtemp(prefix="holdfast-bench-", dir=Server.data)
        self.process = subprocess.Popen(
            [binary, "--port", str(self.port), "--bind", "127.0.0.1", "--save", "",
             "--appendonly", "no", "--dir", self.dir, *args],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        for _ in range(500):
            try:
                if Conn(self.port).one("PING").startswith(b"+PONG"):
                    return
            except (OSError, RuntimeError):
                time.sleep(0.02)
            if self.process.poll() is not None:
                break
        sys.exit(f"bench: {binary} {' '.join(args)} did not start")

    def info(self, field):
        """Returns a field of INFO, or None."""
        conn = Conn(self.port)
        conn.sock.sendall(conn.encode(["INFO", "replication", "stats", "raft"]))
        reply = conn.sock.makefile("rb")
        found = re.search(rf"^{field}:(.*)\r$", reply.read(int(reply.readline()[1:])).decode(), re.M)
        return found and found.group(1)

    def rss_of_all(self):
        """Returns the resident bytes of the server and its children. Shared pages count once."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        total = 0
        for pid in [str(self.process.pid), *children.split()]:
            try:
                text = Path(f"/proc/{pid}/smaps_rollup").read_text()
                total += int(re.search(r"^Pss:\s+(\d+)", text, re.M).group(1)) * 1024
            except (OSError, AttributeError):
                pass  # The process has ended.
        return total

    def cpu_s(self):
        """Returns the processor time that the server has used, in seconds, in steps of 10 ms."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def idle_cost(self, seconds):
        """Returns how often per second its threads wake up, and the processor time per second."""
        def sample():
            for task in Path(f"/proc/{self.process.pid}/task").iterdir():
                try:
                    status, times = ((task / name).read_text() for name in ("status", "schedstat"))
                except OSError:
                    continue  # The thread has ended.
                woken = re.search(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.M).group(1)
                yield task, (int(woken), int(times.split()[0]) / 1e9)
        before = dict(sample())
        time.sleep(seconds)
        pairs = [(now, before.get(task, (0, 0))) for task, now in sample()]
        return tuple(sum(now[at] - then[at] for now, then in pairs) / seconds for at in (0, 1))

    def rss(self):
        text = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+)", text).group(1)) * 1024

    def stop(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.dir, ignore_errors=True)


def cluster(binary, running):
    """Forms a cluster of three, the first of which leads. Adds the nodes to `running`."""
    for nth in range(3):
        raft_port = str(Server.next_port - 2000)
        running.append(Server("holdfast", binary, ["--raft", "yes", "--raft-port", raft_port]))
        running[-1].is_ours = True
        step = ["JOIN", f"127.0.0.1:{running[-1 - nth].port}"] if nth else ["INIT"]
        Conn(running[-1].port).one("RAFT.CLUSTER", *step)
    return running[-3:]
