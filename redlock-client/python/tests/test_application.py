"""What an application needs around its locks: tests, metrics, names, its own clients, and rotating passwords."""

import asyncio
import contextvars
import os
import socket
import sys
from pathlib import Path

import pytest
import redis
import valkey
from support import eventually, free_port, run, server

from redlock_client import (
    Client,
    LockConfigError,
    LockContendedError,
    LockNotOwnedError,
    LockUnavailableError,
    _acquisitions,
)
from redlock_client.asyncio import Client as AsyncClient
from redlock_client.redis_py import Lock


def readme_block(marker):
    """Runs the example of the README that contains `marker`. Returns what it defines."""
    readme = (Path(__file__).parent.parent / "README.md").read_text(encoding="utf-8")
    [source] = [block for part in readme.split("```python\n")[1:] if marker in (block := part.split("```")[0])]
    names = {}
    exec(compile(source, "README.md", "exec"), names)
    return names


def test_the_tests_in_the_readme_pass():
    tests = [test for name, test in readme_block("simulator").items() if name.startswith("test_")]
    assert len(tests) == 4
    for test in tests:
        test()


def test_time_passes_for_locks_in_memory():
    client = Client(in_memory=True)
    once, renewed = client.lock("once", 600, renew=False), client.lock("renewed", 600)
    assert once.acquire() and renewed.acquire()
    client.simulator.advance(400)
    assert 100 < once.remaining < 200 and renewed.ending(200).is_set()
    client.simulator.advance(400)
    assert not once.owned() and renewed.owned() and client.holder("renewed")
    assert client.lock("once").acquire(blocking=False)
    with client.lock("cron", at_least=3600):
        pass
    assert not client.lock("cron").acquire(blocking=False)
    client.simulator.advance(3600)
    assert client.lock("cron").acquire(blocking=False)


def test_no_lock_is_renewed_during_a_simulated_outage():
    client = Client(in_memory=True)
    with pytest.raises(LockNotOwnedError), client.lock("k", 600):
        client.simulator.disconnect()
        client.simulator.advance(400)
        client.simulator.advance(400)
    client.simulator.reconnect()
    assert client.lock("k").acquire(blocking=False)


@pytest.mark.parametrize("renew", [True, False])
def test_a_long_hold_is_logged_once(renew, caplog, monkeypatch):
    monkeypatch.setattr(_acquisitions, "LONG_HOLD_TIMEOUTS", 0)
    lock = Client(in_memory=True).lock("forgotten", 600, renew=renew)
    assert lock.acquire()
    eventually(lambda: lock.extend(1) and "max_hold" in caplog.text, 30)
    lock.extend(1)
    lock.release()
    assert caplog.text.count("'forgotten' has been held") == 1


def test_the_lock_of_an_abandoned_download_ends():
    client = Client(in_memory=True)

    def download():
        with client.lock("export", 1, max_hold=1):
            yield b"first"

    stream = download()
    assert next(stream) == b"first"
    eventually(lambda: client.holder("export") is None, 30)
    with pytest.raises(LockNotOwnedError):
        list(stream)


def test_a_task_whose_lock_is_taken_away_is_cancelled():
    async def main():
        client = AsyncClient(in_memory=True)
        with pytest.raises(LockNotOwnedError):
            async with client.lock("k", 600):
                client.simulator.take_away("k")
                await asyncio.sleep(600)

    asyncio.run(asyncio.wait_for(main(), 20))


def test_only_a_client_in_memory_has_a_simulator(client):
    with pytest.raises(LockConfigError, match="in_memory=True"):
        client.simulator.advance(1)


def test_events_and_counters_show_contention_and_loss(urls, caplog):
    events = []
    client = Client(urls, node_timeout=2, key_prefix="app:", on_event=events.append)
    with client.lock("seen"):
        assert not client.lock("seen").acquire(blocking_timeout=0.2)
    with pytest.raises(LockNotOwnedError), client.lock("seen", 1.5):
        client.break_lock("seen")
        eventually(lambda: events[-1].kind == "lost")
    assert [event.kind for event in events] == ["acquired", "failed", "released", "acquired", "lost"]
    assert {event.name for event in events} == {"seen"}
    assert events[1].wait > 0.1 and "held by another owner" in events[1].error and events[2].hold > 0.1
    assert client.stats()["acquired"] == 2 and client.stats()["lost"] == 1

    with Client(in_memory=True, on_event=lambda _: 1 / 0).lock("k") as lock:
        assert lock.owned() and "on_event has failed" in caplog.text


def test_the_metrics_of_the_readme_count(urls):
    source = f"""
        import sys
        sys.path.insert(0, {str(Path(__file__).parent)!r})
        from prometheus_client import generate_latest
        from redlock_client import Client
        from test_application import readme_block
        with Client(in_memory=True, on_event=readme_block("prometheus_client")["observe"]).lock("orders:42"):
            pass
        print(generate_latest().decode())
    """
    metrics = run(source, urls)
    assert 'lock_wait_seconds_count{lock="orders",outcome="acquired"} 1.0' in metrics
    assert 'lock_hold_seconds_count{lock="orders",outcome="released"} 1.0' in metrics


def test_a_contention_error_names_the_holder(client):
    def refusal():
        with pytest.raises(LockContendedError) as caught, client.lock("named", blocking=False):
            pass
        return str(caught.value)

    with client.lock("named", 600):
        holder = client.holder("named")
        host, _, process = holder.value.decode().rpartition(":")
        assert int(process) == os.getpid() and 500 < holder.remaining <= 600
        assert sys.platform == "win32" or host == socket.gethostname()
        # The look-up gives up after 250 ms.
        eventually(lambda: f'("{holder.value.decode()}", for another 5' in refusal(), 30)


def test_it_takes_the_urls_clients_and_pools_of_an_application(urls):
    url = urls[0].replace("redis", "valkey") + "/3?socket_timeout=10&health_check_interval=30"
    observer = redis.Redis.from_url(urls[0], db=3)
    for node in (
        url,
        valkey.Valkey.from_url(url),
        valkey.ConnectionPool.from_url(url),
        redis.BlockingConnectionPool.from_url(f"{urls[0]}/3"),
    ):
        for cluster in (False, True):
            with Client(node, cluster=cluster, node_timeout=2).lock("given") as lock:
                assert lock.token and observer.exists("given")


class Rotating(redis.CredentialProvider):
    password = "first"

    def get_credentials(self):
        return "app", self.password


@pytest.mark.parametrize("make", [
    lambda port, provider: Client(f"redis://127.0.0.1:{port}", credential_provider=provider.get_credentials).lock("k", 4),
    lambda port, provider: Client(redis.Redis("127.0.0.1", port, credential_provider=provider)).lock("k", 4),
    lambda port, provider: Lock(redis.Redis("127.0.0.1", port, credential_provider=provider), "k"),
])
def test_a_held_lock_outlasts_a_rotation(make):
    with server("--requirepass", "admin") as port:
        admin, provider = redis.Redis("127.0.0.1", port, password="admin"), Rotating()
        admin.execute_command("ACL SETUSER app on >first ~* +@all")
        with make(port, provider) as lock:
            admin.execute_command("ACL SETUSER app resetpass >second")
            provider.password = "second"
            assert admin.client_kill_filter(user="app")
            eventually(lambda: any(one["user"] == "app" for one in admin.client_list()), 30)
            assert lock.owned()
        assert not admin.exists("k")


def test_the_failure_of_a_provider_is_named(urls):
    def provider():
        raise OSError("the vault is sealed")

    with pytest.raises(LockUnavailableError, match="the vault is sealed"):
        Client(urls, node_timeout=2, credential_provider=provider).lock("k").acquire(blocking=False)


def test_a_held_lock_outlasts_a_failure_of_its_provider():
    with server("--requirepass", "admin") as port:
        admin = redis.Redis("127.0.0.1", port, password="admin")
        answers = ["admin"]
        client = Client(f"redis://127.0.0.1:{port}", node_timeout=2, credential_provider=answers.pop)
        with client.lock("k", 4):
            assert admin.client_kill_filter(_type="normal", skipme=True)
            eventually(lambda: client.stats()["connected"] == 2, 30)


@pytest.mark.parametrize("has_context", ["creator", "caller"])
def test_a_provider_can_read_a_context_variable(has_context):
    password = contextvars.ContextVar("password")
    contexts = {"creator": contextvars.Context(), "caller": contextvars.Context()}
    contexts[has_context].run(password.set, "admin")
    with server("--requirepass", "admin") as port:
        url = f"redis://127.0.0.1:{port}"
        client = contexts["creator"].run(Client, url, node_timeout=2, credential_provider=password.get)
        assert contexts["caller"].run(client.lock("k").acquire, blocking_timeout=10)


@pytest.mark.parametrize("library", [redis.Redis, valkey.Valkey])
@pytest.mark.parametrize("is_single", [False, True])
def test_a_client_that_has_selected_another_database_is_refused(urls, library, is_single, monkeypatch):
    monkeypatch.setattr("redlock_client._redis._SELECTED_TIMEOUT", 30)
    port = int(urls[0].rpartition(":")[2])
    moved, settled = (library("127.0.0.1", port, db=db, single_connection_client=is_single) for db in (0, 2))
    assert moved.select(2) and settled.select(2)
    with pytest.raises(LockConfigError, match="db=2"):
        Lock(moved, "selected")
    with Lock(settled, "selected"):
        assert moved.exists("selected")


def test_a_pipeline_is_not_asked_for_its_database(urls):
    client = redis.Redis.from_url(urls[0])
    assert client.ping()
    pipeline = client.pipeline().ping()
    for master in (pipeline, client):
        with Lock(master, "piped"):
            pass
    assert pipeline.execute() == [True]


def test_sentinels_that_are_a_holdfast_cluster_give_tokens():
    with server("--raft", "yes", "--raft-port", str(free_port()), "--sentinel", "yes") as port:
        redis.Redis("127.0.0.1", port).execute_command("RAFT.CLUSTER INIT")
        master = redis.Sentinel([("127.0.0.1", port)]).master_for("mymaster")
        with Client(master, node_timeout=2).lock("k", blocking_timeout=30) as lock:
            assert lock.token
