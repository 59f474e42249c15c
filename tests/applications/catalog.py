"""The applications and their commands. They get no setting but the server's address."""
import sys
from dataclasses import dataclass
from pathlib import Path

QUEUES = Path(__file__).resolve().parent / "queues"


@dataclass(frozen=True)
class Recipe:
    # The directory into which scripts/applications installs its libraries.
    needs: str
    # The kinds of work that must be done anew after each round of disturbances.
    kinds: tuple
    # Adds jobs or takes locks until it is told to stop.
    driver: tuple
    worker: tuple = ()
    # The kinds that take longer than a round, and must be done once.
    slow_kinds: tuple = ()
    # Whether it loses work if EXEC fails without a conflict, as it may after a fault or among several groups.
    needs_exact_watch: bool = False
    # How much longer than the others it may take to get its work done.
    extra_time_s: int = 0


def recipes(peers):
    python, bullmq = sys.executable, ("node", "bullmq_flows.js")
    arq_python = peers / "arq/bin/python"

    def java(name, main, kinds, slow_kinds=()):
        command = ("java", "-XX:TieredStopAtLevel=1", "-cp", f"{peers / name}:{peers / name}/*", main)
        return Recipe(name, kinds, command, slow_kinds=slow_kinds)

    return {
        "bullmq": Recipe("node", ("child", "parent"), (*bullmq, "produce"), (*bullmq, "work")),
        "sidekiq": Recipe("ruby", ("critical", "default"), ("ruby", "sidekiq_jobs.rb"), (
            "ruby", peers / "ruby/usr/bin/sidekiq", "-r", "./sidekiq_jobs.rb", "-q", "critical", "-q", "default")),
        "celery": Recipe("python", ("part", "chord"), (python, "celery_chords.py"),
                         (python, "-m", "celery", "-A", "celery_chords", "worker")),
        "rq": Recipe("python", ("job",), (python, "rq_jobs.py"), (python, "-m", "rq.cli", "worker")),
        "dramatiq": Recipe("python", ("job",), (python, "dramatiq_jobs.py"), (python, "-m", "dramatiq", "dramatiq_jobs")),
        "arq": Recipe("arq", ("job",), (arq_python, "arq_jobs.py"), (arq_python, "-m", "arq", "arq_jobs.WorkerSettings"),
                      slow_kinds=("burst",), needs_exact_watch=True, extra_time_s=300),
        "channels": Recipe("python", ("direct", "broadcast"), (python, "channel_layer.py", "produce"),
                           (python, "channel_layer.py", "work")),
        "redisson": java("redisson", "RedissonLocks", ("fair-a", "fair-b", "read", "write"), ("watchdog",)),
        "shedlock": java("shedlock", "ScheduledLocks", ("lock-a", "lock-b")),
        "spring": java("spring", "RegistryLocks", ("lock-a", "lock-b")),
    }


def environment(peers, host, port):
    url = f"redis://{host}:{port}"
    return {
        "HOST": host, "PORT": str(port), "REDIS_URL": url, "RQ_REDIS_URL": url,
        "NODE_PATH": f"{peers}/node/node_modules",
        "GEM_PATH": f"{peers}/ruby/usr/share/rubygems-integration/all",
        "RUBYLIB": f"{peers}/ruby/usr/lib/ruby/vendor_ruby",
    }
