"""Reply times at half the greatest rate, as a table and a picture: `bench --latency`."""
import subprocess, sys
from pathlib import Path

from measure import host
from measure.load import benchmark
from measure.servers import Conn

COMMANDS = {
    "SET": ["SET", "key:__rand__", "x" * 16],
    "GET": ["GET", "key:__rand__"],
    "LOCK.ACQUIRE": ["LOCK.ACQUIRE", "lock:__rand__", "me", "100"],
}
PARTS = ("p50", "p90", "p99", "p99.9", "p99.99", "max")
COLOURS = ("#1f6feb", "#d1495b", "#2e933c", "#8d6a9f")
WIDTH, HEIGHT, EDGE = 900, 420, 60


def measure(program, server, words, clients, rate, seconds):
    """Returns the percentiles in µs, and the histogram as pairs of µs and number of replies."""
    run = subprocess.run(
        [program, f"127.0.0.1:{server.port}", str(clients), str(rate), str(seconds), *words],
        capture_output=True, text=True)
    if run.returncode:
        sys.exit(f"bench: steady-load failed on {server.name}: {run.stderr.strip()}")
    lines = [line.split() for line in run.stdout.splitlines()]
    parts = {name: float(rest[0]) for name, *rest in lines if name != "us"}
    return parts, [(float(rest[0]), int(rest[1])) for name, *rest in lines if name == "us"]


def draw(path, title, curves):
    """Draws the share of replies that took longer than a time, both axes logarithmic."""
    import math
    longest = max(us for _, buckets in curves for us, _ in buckets)
    across = lambda us: EDGE + (WIDTH - 2 * EDGE) * math.log10(max(us, 10) / 10) / math.log10(
        max(longest, 100) / 10)
    down = lambda share: EDGE + (HEIGHT - 2 * EDGE) * -math.log10(max(share, 1e-5)) / 5
    out = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" '
           f'font-family="sans-serif" font-size="13"><rect width="100%" height="100%" fill="white"/>'
           f'<text x="{EDGE}" y="24" font-size="16">{title}</text>']
    for power in range(6):
        y = down(10 ** -power)
        out.append(f'<path d="M{EDGE} {y:.1f}H{WIDTH - EDGE}" stroke="#ddd"/>'
                   f'<text x="4" y="{y + 4:.1f}">{100 / 10 ** power:g} %</text>')
    us = 10
    while us <= longest:
        out.append(f'<path d="M{across(us):.1f} {EDGE}V{HEIGHT - EDGE}" stroke="#ddd"/><text '
                   f'x="{across(us) - 14:.1f}" y="{HEIGHT - EDGE + 18}">{us / 1000:g} ms</text>')
        us *= 10
    for at, (name, buckets) in enumerate(curves):
        total = left = sum(count for _, count in buckets)
        points = []
        for us, count in buckets:
            left -= count
            points.append(f"{across(us):.1f},{down(left / total):.1f}")
        colour = COLOURS[at % len(COLOURS)]
        out.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="{colour}" '
                   f'stroke-width="2"/><text x="{WIDTH - 260}" y="{EDGE + 18 * at + 14}" '
                   f'fill="{colour}">{name}</text>')
    out.append(f'<text x="{EDGE}" y="{HEIGHT - 12}">replies that took longer than this</text></svg>')
    path.write_text("\n".join(out))


def run(places, program, directory, args, wanted):
    """`places` names what is compared, and the servers of each. The last of them is Holdfast."""
    directory.mkdir(parents=True, exist_ok=True)
    print(f"{'':30}{'rate':>9}" + "".join(f"{part:>10}" for part in PARTS) + "   µs")
    for place, servers in places:
        for name, words in COMMANDS.items():
            if not wanted(name):
                continue
            able = [server for server in servers if name != "LOCK.ACQUIRE" or server.is_ours]
            text = " ".join(words).replace("__rand__", "__rand_int__")
            Conn(able[-1].port).one("PING")
            peak = min(benchmark(server, text, 1, 1_000_000, threads=1, seconds=2) for server in able)
            found, began = {server: [] for server in able}, host.ticks()
            for n in range(args.rounds):
                for server in able if n % 2 == 0 else reversed(able):
                    found[server].append(measure(program, server, words, 50, peak / 2, args.seconds))
            curves = []
            for server in able:
                # The round with the median p99.9 is shown.
                rounds = sorted(found[server], key=lambda one: one[0]["p99.9"])
                parts, buckets = rounds[len(rounds) // 2]
                curves.append((server.name, buckets))
                print(f"{place + ' ' + name + ' ' + server.name:30}{peak / 2:9,.0f}"
                      + "".join(f"{parts[part]:10,.0f}" for part in PARTS) + host.warning(began),
                      flush=True)
            path = directory / f"latency-{place}-{name}.svg".replace(" ", "-")
            draw(Path(path), f"{place}: {name} at {peak / 2:,.0f} per second", curves)
    print(f"pictures: {directory}/latency-*.svg")
