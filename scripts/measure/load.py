"""Load from redis-benchmark."""
import csv, re, shlex, subprocess, sys, threading, time

OVERALL = re.compile(rb"overall: ([0-9.]+)\)")


def benchmark(server, command, pipeline, keys, clients=50, threads=2, seconds=None, requests=None):
    """Returns requests per second. Runs for `seconds`, or until `requests` are done."""
    args = ["redis-benchmark", *server.target, "-c", str(clients), "--threads", str(threads),
            "-P", str(pipeline), "-r", str(keys), "-d", "16", "-n", str(requests or 2_000_000_000),
            "-q", *shlex.split(command)]
    process = subprocess.Popen(args, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output, started = b"", time.time()
    timer = threading.Timer(seconds, process.kill) if seconds else None
    if timer:
        timer.start()
    for part in iter(lambda: process.stdout.read1(65536), b""):
        output += part
    process.wait()
    if timer:
        timer.cancel()
        if time.time() - started < seconds * 0.9:
            sys.exit(f"bench: redis-benchmark ended early on {server.name}: {command}\n"
                     + output.decode(errors="replace")[-500:])
    if b"ERR" in output or b"Error" in output:
        sys.exit(f"bench: {server.name} refuses {command}: {output.decode(errors='replace')[-300:]}")
    rates = OVERALL.findall(output)
    # rps=… (overall: …) avg_msec=… (overall: …): take the first of each pair.
    return float(rates[-2]) if len(rates) >= 2 else 0.0


def rate_at_server(server, process, requests):
    """Returns the rate at which the server runs the `requests` of `process`, once that has ended.
    With several threads, redis-benchmark rounds its own duration up to 250 ms."""
    count = lambda: (int(server.info("total_commands_processed")), time.monotonic())
    before, samples = count()[0], []
    while process.poll() is None:
        time.sleep(0.03)
        sample = count()
        if requests * 0.02 < sample[0] - before < requests:
            samples.append(sample)
    if len(samples) < 2:
        return None
    (first, began), (last, ended) = samples[0], samples[-1]
    return (last - first) / (ended - began)


def costs(server, command, pipeline, requests, keys=None, threads=1, clients=50):
    """Returns requests per second, the 99th percentile of reply times in ms, and the server's
    processor time per request in ns."""
    args = ["redis-benchmark", *server.target, "-c", str(clients), "-P", str(pipeline),
            "-n", str(requests), "--csv"]
    args += ["--threads", str(threads)] if threads > 1 else []
    args += ["-r", str(keys)] if keys else []
    before = server.cpu_s()
    process = subprocess.Popen([*args, *shlex.split(command)], stdout=subprocess.PIPE,
                               stderr=subprocess.PIPE, text=True)
    rate = rate_at_server(server, process, requests) if threads > 1 else None
    output, errors = process.communicate()
    used = server.cpu_s() - before
    rows = list(csv.DictReader(output.splitlines()))
    if process.returncode or not rows:
        sys.exit(f"bench: redis-benchmark failed on {server.name}: {command}\n"
                 f"{output[-300:]}{errors[-300:]}")
    return rate or float(rows[0]["rps"]), float(rows[0]["p99_latency_ms"]), used / requests * 1e9
