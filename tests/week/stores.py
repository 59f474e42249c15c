"""The stores of the backup: a folder, or a bucket of SeaweedFS. Each can go away, and be looked into."""

import http.client
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from harness.processes import TIMEOUT_S, Failure, started, wait_until

# No snapshot needs this chain, because the first one has the number 1.
OLD_CHAIN = f"records/{0:010}"


class Folder:
    """The nodes reach it through a link, which can be turned to a file."""

    def __init__(self, directory: Path) -> None:
        self.link = directory / "store"
        self.folder = directory / "mounted/backup"
        self.folder.mkdir(parents=True)
        self.link.symlink_to(self.folder.parent)
        self.url = f"file://{self.link}/backup"
        self.directives: list[str] = []

    def point_to(self, path: Path) -> None:
        new = self.link.with_suffix(".new")
        new.symlink_to(path)
        new.replace(self.link)

    @contextmanager
    def away(self) -> Iterator[None]:
        file = self.link.with_suffix(".file")
        file.touch()
        self.point_to(file)
        yield
        self.point_to(self.folder.parent)

    def names(self, folder: str) -> list[str]:
        return sorted(path.name for path in self.folder.glob(f"{folder}/*"))

    def add_old_segments(self, count: int) -> None:
        staged = self.link.with_suffix(".old")
        staged.mkdir()
        for number in range(count):
            (staged / f"{number:010}").touch()
        staged.rename(self.folder / OLD_CHAIN)


class Bucket:
    """Its server listens on fixed ports, so it needs a network namespace. The filer shows it without signatures."""

    FILER_PORT = 8888
    S3_PORT = 8333
    PATH = "/buckets/backups/week"

    def __init__(self, stack: ExitStack, directory: Path, weed: str) -> None:
        # The nodes and the restore inherit these, and nothing else of the user's account.
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID="week", AWS_SECRET_ACCESS_KEY="the-secret-of-the-week")
        self.url = "s3://backups/week"
        self.directives = ["--backup-endpoint", f"http://127.0.0.1:{self.S3_PORT}"]
        home = directory / "seaweedfs"
        home.mkdir()
        command = [weed, "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
                   "-master.volumeSizeLimitMB=64", "-volume.max=1000", "-s3", "-s3.port.iceberg=0",
                   f"-filer.port={self.FILER_PORT}", f"-s3.port={self.S3_PORT}",
                   "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        with (home / "log").open("w") as log:
            self.process = stack.enter_context(started(command, cwd=home, stdout=log, stderr=subprocess.STDOUT))
        wait_until("the bucket exists", lambda: self.ask("POST", "/buckets/backups/")[0] == http.HTTPStatus.CREATED)

    def ask(self, method: str, path: str) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.FILER_PORT, timeout=TIMEOUT_S)) as filer:
            try:
                filer.request(method, path, headers={"Accept": "application/json"})
                answer = filer.getresponse()
                return answer.status, answer.read()
            except OSError as error:
                raise Failure(f"SeaweedFS does not answer: {error}") from None

    @contextmanager
    def away(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    def names(self, folder: str) -> list[str]:
        """Returns only the first hundred."""
        status, body = self.ask("GET", f"{self.PATH}/{folder}/")
        entries = json.loads(body)["Entries"] if status == http.HTTPStatus.OK else None
        return sorted(Path(entry["FullPath"]).name for entry in entries or [])

    def add_old_segments(self, count: int) -> None:
        for number in range(count):
            status, body = self.ask("PUT", f"{self.PATH}/{OLD_CHAIN}/{number:010}")
            if status != http.HTTPStatus.CREATED:
                raise Failure(f"SeaweedFS refuses an old segment: {body!r}")
