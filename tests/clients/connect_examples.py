"""Completes each example of docs/using/connect.md to a program, for connect.py and connect_recovery.py.

A program reads names from its standard input. For each it creates a file, from a job or after commands of its own,
and tries again after an error. A job then lasts for as long as the file `busy` exists.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

from harness.deployments import Site
from harness.processes import ROOT, Failure, output, started, wait_until

PAGE = (ROOT / "docs/using/connect.md").read_text()
QUEUES, NEWEST = ROOT / ".peers/applications", ROOT / ".peers/newest"
GEMS = QUEUES / "ruby/usr/share/rubygems-integration/all"
PYTHON = str(QUEUES / "python/bin/python")
JAVA = ["java", "-XX:TieredStopAtLevel=1"]
# So many commands in a row must succeed, because a pool can hold many connections to a dead machine.
COMMANDS = 30

Write = Callable[[str, str], str]
Library = Callable[[Write], list[str]]

PYTHON_JOBS = """
import os, sys, threading, time
def job(name):
    open(name, "w").close()
    while os.path.exists("busy"): time.sleep(0.1)
def produce(submit):
    def read():
        for line in open(os.dup(0)):
            while True:
                try:
                    submit(line.strip())
                    break
                except Exception as error:
                    print(repr(error), flush=True)
                    time.sleep(1)
    threading.Thread(target=read).start()
"""


def example(title: str, language: str) -> str:
    section = PAGE.split(f"\n## {title}")[1].split("\n## ")[0]
    return "".join(re.findall(rf"```{language}\n(.*?)```", section, re.S))


def bullmq(write: Write) -> list[str]:
    return ["env", f"NODE_PATH={NEWEST}/node_modules", "node", write("example.js", f"""
const fs = require("fs"), {{ Queue, Worker }} = require("bullmq"), sleep = require("timers/promises").setTimeout;
(async () => {{
const password = process.env.PASSWORD, data = {{}};
async function send(job) {{
  fs.writeFileSync(job.name, "");
  while (fs.existsSync("busy")) await sleep(100);
}}
{example("BullMQ", "js")}
const producer = new Queue("mail", {{ connection }});
// With a delayed job, an idle worker blocks for longest.
await producer.add("later", data, {{ delay: 3600000 }});
for await (const name of require("readline").createInterface(process.stdin)) await producer.add(name, data);
}})();""")]


def sidekiq(write: Write) -> list[str]:
    program = write("example.rb", f"""
password = ENV["PASSWORD"]
Redis.silence_deprecations = true
{example("Sidekiq", "ruby")}
class Job
  include Sidekiq::Worker
  def perform(name)
    File.write(name, "")
    sleep 0.1 while File.exist?("busy")
  end
end
Thread.new do
  $stdin.each_line(chomp: true) do |name|
    Job.perform_async(name)
  rescue => error
    warn error
    sleep 1
    retry
  end
end""")
    return ["env", f"GEM_PATH={GEMS}", f"RUBYLIB={QUEUES}/ruby/usr/lib/ruby/vendor_ruby",
            "ruby", str(QUEUES / "ruby/usr/bin/sidekiq"), "-r", program]


def celery(write: Write) -> list[str]:
    write("jobs.py", PYTHON_JOBS)
    return [PYTHON, write("tasks.py", f"""
import jobs, os, socket, ssl
from celery import Celery, signals
password = os.environ["PASSWORD"]
{example("Celery", "python")}
task = app.task(jobs.job)
signals.worker_ready.connect(lambda **_: jobs.produce(task.delay), weak=False)
app.worker_main(["worker", "--concurrency", "1"])""")]


def rq(write: Write) -> list[str]:
    write("jobs.py", PYTHON_JOBS)
    connection, worker = example("RQ", "python").rstrip().rsplit("\n", 1)
    # RQ gives each job a process group of its own, which would outlive the test and retry forever.
    return ["unshare", "--pid", "--kill-child", PYTHON, write("worker.py", f"""
import jobs, os, socket
from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue, Worker
password = os.environ["PASSWORD"]
{example("Celery", "python").splitlines()[0]}
{connection}
if os.fork():
    {worker}
else:
    jobs.produce(lambda name: Queue(connection=redis).enqueue("jobs.job", name))""")]


def java_program(write: Write, imports: str, setup: str, attempt: str) -> str:
    output(example("Redisson", "text").split())
    return write("Example.java", f"""
import java.nio.file.*;
{imports}
class Example {{
public static void main(String[] arguments) throws Exception {{ new Example().run(System.getenv("PASSWORD")); }}
void work(long token) {{}}
void stopWork() {{}}
void run(String password) throws Exception {{
{setup}
for (var lines = new java.util.Scanner(System.in); lines.hasNext();) {{
  for (var file = Path.of(lines.next()); !Files.exists(file);) {{
    try {{
      {attempt}
      Files.createFile(file);
    }} catch (Exception error) {{
      System.out.println(error);
      Thread.sleep(1000);
    }}
  }}
}} }} }}""")


def redisson(write: Write) -> list[str]:
    imports = "import org.redisson.*; import org.redisson.api.*; import org.redisson.config.*;"
    attempt = f"""lock.lock();
      for (int n = 0; n < {COMMANDS}; n++) {{
        if (lock.tryLockAsync(-1L).get()) throw new AssertionError("another thread got the lock");
      }}
      lock.unlock();"""
    return [*JAVA, "-cp", f"{NEWEST}/java/*", java_program(write, imports, example("Redisson", "java"), attempt)]


def java_lock(write: Write) -> list[str]:
    imports = "import io.lettuce.core.*; import static java.time.Duration.ofSeconds;"
    setup = 'var client = RedisClient.create("rediss://:" + password + "@holdfast.example.com:6379/1");'
    source = java_program(write, imports, setup, example("A fenced lock", "java"))
    classes = ["-cp", f".:{NEWEST}/java/*"]
    output(["javac", "--release=25", "-proc:none", *classes, "-d", ".", source,
            str(ROOT / "examples/java/FencedLock.java")])
    return [*JAVA, *classes, "-Djavax.net.ssl.trustStore=ca.p12", "-Djavax.net.ssl.trustStorePassword=changeit", "Example"]


def go_redis(write: Write) -> list[str]:
    source = write("example.go", f"""package main
import ("bufio"; "context"; "crypto/tls"; "crypto/x509"; "fmt"; "os"; "sync"; "time")
import ("github.com/redis/go-redis/v9"; "holdfast/examples/fencedlock")
func main() {{ fmt.Println(run(context.Background(), os.Getenv("PASSWORD"))) }}
func work(context.Context, int64) error {{ return nil }}
func attempt(ctx context.Context, client *redis.Client) error {{
for range {COMMANDS} {{
  if err := client.Incr(ctx, "count").Err(); err != nil {{ return err }}
}}
{example("A fenced lock", "go").replace("orders:42", "orders:go")}
}}
func run(ctx context.Context, password string) error {{
{example("go-redis", "go")}
var fillPool sync.WaitGroup
for range 10 {{ fillPool.Go(func() {{ client.BLPop(ctx, time.Second, "nothing") }}) }}
fillPool.Wait()
for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {{
  for err := attempt(ctx, client); err != nil; err = attempt(ctx, client) {{
    fmt.Println(err)
    time.Sleep(time.Second)
  }}
  os.WriteFile(lines.Text(), nil, 0o600)
}}
return nil
}}""")
    program = source.removesuffix(".go")
    output(["go", "build", "-C", str(ROOT / "tests/clients/go-redis"), "-o", program, source])
    return [program]


# Each library, with a file that shows that it is installed.
LIBRARIES: dict[Library, Path] = {
    bullmq: NEWEST / "node_modules/bullmq", sidekiq: GEMS, celery: QUEUES / "python/installed",
    rq: QUEUES / "python/installed", redisson: NEWEST / "java", java_lock: NEWEST / "java",
    go_redis: ROOT / ".peers/go-redis",
}


def installed_libraries() -> Iterator[Library]:
    for library, installed in LIBRARIES.items():
        if installed.exists():
            yield library
        else:
            print(f"!!! SKIPPED: {library.__name__} is not installed")


class Program:
    """An example that connects to `address`, and runs until `stack` ends."""

    def __init__(self, stack: ExitStack, library: Library, site: Site, address: str) -> None:
        assert site.credentials
        self.name = library.__name__
        self.address = address
        self.directory = Path(tempfile.mkdtemp(dir=site.directory))
        self.log = self.directory / "log"
        os.chdir(self.directory)
        shutil.copy(site.credentials.authority, "ca.pem")
        command = [*site.network.clients.prefix, "env", f"PASSWORD={site.credentials.password}", *library(self.write)]
        with self.log.open("w") as log:
            self.process = stack.enter_context(started(command, stdin=subprocess.PIPE, stdout=log, stderr=log))

    def write(self, name: str, text: str) -> str:
        (self.directory / name).write_text(text.replace("holdfast.example.com", self.address))
        return str(self.directory / name)

    def submit(self, job: str) -> None:
        print(job, file=self.process.stdin, flush=True)

    def has_run(self, job: str) -> bool:
        return (self.directory / job).exists()

    def run(self, job: str) -> None:
        self.submit(job)
        try:
            wait_until(f"{self.name} has run the job '{job}'", lambda: self.has_run(job))
        except Failure as failure:
            sys.exit(f"{failure}\n{self.log.read_text()}")
