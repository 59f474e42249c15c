"""Runs the examples of docs/connect.md on the files of --new-cluster, at the leader and at a follower.

Each example is completed to a program that sets the key `done`, from a job or under its lock. Usage: connect.py SERVER.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "benches"))

from harness import network
from harness.deployments import Site
from harness.processes import ROOT, Failure, output, started, unwind_on_signals, wait_until
from harness.production import ProductionCluster

PAGE = (ROOT / "docs/connect.md").read_text()
QUEUES, NEWEST = ROOT / ".peers/applications", ROOT / ".peers/newest"
GEMS = QUEUES / "ruby/usr/share/rubygems-integration/all"
PYTHON = str(QUEUES / "python/bin/python")


def example(title, language):
    section = PAGE.split(f"\n## {title}")[1].split("\n## ")[0]
    return "".join(re.findall(rf"```{language}\n(.*?)```", section, re.S))


def bullmq(write):
    return ["env", f"NODE_PATH={NEWEST}/node_modules", "node", write("example.js", f"""
const fs = require("fs"), {{ Queue, Worker }} = require("bullmq"), Redis = require("ioredis");
(async () => {{
const password = process.env.PASSWORD, data = {{ key: "done" }};
const send = (job) => new Redis(connection).set(job.data.key, 1);
{example("BullMQ", "js")}
}})();""")]


def sidekiq(write):
    program = write("example.rb", f"""
password = ENV["PASSWORD"]
{example("Sidekiq", "ruby")}
class Job
  include Sidekiq::Worker
  def perform(key) = Sidekiq.redis {{ |connection| connection.set(key, 1) }}
end
Job.perform_async("done")""")
    return ["env", f"GEM_PATH={GEMS}", f"RUBYLIB={QUEUES}/ruby/usr/lib/ruby/vendor_ruby",
            "ruby", str(QUEUES / "ruby/usr/bin/sidekiq"), "-r", program]


def celery(write):
    return [PYTHON, write("tasks.py", f"""
import os, socket, ssl
from celery import Celery
password = os.environ["PASSWORD"]
{example("Celery", "python")}
@app.task
def job(key):
    app.connection().default_channel.client.set(key, 1)
job.delay("done")
app.worker_main(["worker", "--pool", "solo"])""")]


def rq(write):
    write("jobs.py", "import rq\ndef job(key): rq.get_current_job().connection.set(key, 1)")
    connection, worker = example("RQ", "python").rstrip().rsplit("\n", 1)
    return [PYTHON, write("worker.py", f"""
import os, socket
from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue, Worker
password = os.environ["PASSWORD"]
{example("Celery", "python").splitlines()[0]}
{connection}
Queue(connection=redis).enqueue("jobs.job", "done")
{worker}""")]


def redisson(write):
    output(example("Redisson", "text").split())
    return ["java", "-cp", f"{NEWEST}/java/*", write("Example.java", f"""
import java.nio.file.Path;
import org.redisson.*;
import org.redisson.api.*;
import org.redisson.config.*;
class Example {{ public static void main(String[] arguments) throws Exception {{
var password = System.getenv("PASSWORD");
{example("Redisson", "java")}
lock.lock();
var other = Redisson.create(config);
if (!other.getLock(lock.getName()).tryLock()) other.getAtomicLong("done").set(1);
}} }}""")]


def go_redis(write):
    source = write("example.go", f"""package main
import ("context"; "crypto/tls"; "crypto/x509"; "fmt"; "os"; "time"; "github.com/redis/go-redis/v9")
func main() {{ fmt.Println(run(os.Getenv("PASSWORD"))) }}
func run(password string) error {{
{example("go-redis", "go")}
return client.Set(context.Background(), "done", 1, 0).Err()
}}""")
    program = source.removesuffix(".go")
    output(["go", "build", "-C", str(ROOT / "tests/clients/go-redis"), "-o", program, source])
    return [program]


# Each library, with a file that shows that it is installed.
LIBRARIES = {
    bullmq: NEWEST / "node_modules/bullmq", sidekiq: GEMS, celery: QUEUES / "python/installed",
    rq: QUEUES / "python/installed", redisson: NEWEST / "java", go_redis: ROOT / ".peers/go-redis",
}


def check(library, site, node):
    def write(name, text):
        Path(name).write_text(text.replace("holdfast.example.com", node.host.address))
        return os.path.abspath(name)

    def is_done():
        # Each question starts redis-cli, which would otherwise starve the example.
        time.sleep(0.3)
        return node.ask("GET", "done") == "1"

    os.chdir(tempfile.mkdtemp(dir=site.directory))
    shutil.copy(site.credentials.authority, "ca.pem")
    node.ask("FLUSHALL")
    command = [*node.clients.prefix, "env", f"PASSWORD={site.credentials.password}", *library(write)]
    with open("log", "w") as log, started(command, stdout=log, stderr=subprocess.STDOUT):
        try:
            wait_until(f"{library.__name__} has done its work", is_done, 60)
        except Failure as failure:
            sys.exit(f"{failure}\n{Path('log').read_text()}")


def main(server):
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="holdfast-connect-") as name, ExitStack() as stack:
        cluster = ProductionCluster(Site(stack, Path(name), network.delayed(stack, Path(name), 1)), server)
        for library, installed in LIBRARIES.items():
            if not installed.exists():
                print(f"!!! SKIPPED: {library.__name__} is not installed")
                continue
            for node in cluster.leader(), cluster.follower():
                check(library, cluster.site, node)
            print(f"{library.__name__}: ok", flush=True)


main(sys.argv[1])
