"""Programs written for redis-py's locks, and clients of redis-py as the names of servers."""

import asyncio
import pickle
import shutil
import subprocess
from urllib.parse import quote

import pytest
from support import eventually, free_port, run, running, server

import redlock_client
from redlock_client import Client, LockConfigError, LockUnsupportedError
from redlock_client.pottery import Redlock, synchronize, url_of

redis = pytest.importorskip("redis")


@pytest.fixture
def connection(urls):
    return redis.Redis.from_url(urls[0])


def test_a_lock_has_the_arguments_and_attributes(client, caplog):
    lock = client.lock(name="named", timeout=20, raise_on_release_error=False)
    assert (lock.name, lock.timeout, lock.blocking, lock.sleep) == ("named", 20, True, 0.1)
    with lock:
        lock.release()
    assert "'named' was not released" in caplog.text
    lock = client.lock("named", 20, 0.1, True, None, None, False, False)
    assert not lock.thread_local and not lock.raise_on_release_error
    with pytest.raises(LockUnsupportedError, match="takes no token"):
        lock.acquire(token="mine")


def test_acquire_understands_both_orders(client):
    other = client.lock("order", blocking_timeout=600)
    with client.lock("order"):
        assert not other.acquire(0.1, False)
        assert not other.acquire(1, blocking=False)
        assert not other.acquire(0.01, True, 0.05)
        assert not other.acquire(None, True, 0.05)
        assert not other.acquire(0.01, blocking_timeout=0.05)
        assert not other.acquire(False)
        assert not other.acquire(0)
        assert not other.acquire(True, 0.05)
        assert not other.acquire(True, 0.05, 600)


def test_errors_are_those_of_redis_py(client):
    with client.lock("errors"), pytest.raises(redis.exceptions.LockError) as caught:
        client.lock("errors", blocking=False).__enter__()
    assert pickle.loads(pickle.dumps(caught.value)).lock_name == "errors"
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        client.lock("errors").release()
    with pytest.raises(redis.exceptions.ConnectionError):
        Client("redis://127.0.0.1:1").lock("errors").acquire(False)


def test_the_package_works_without_redis_py(urls):
    source = """
        import sys
        sys.modules["redis"] = None
        from redlock_client import Client, LockNotOwnedError
        try:
            Client(urls).lock("alone").release()
        except LockNotOwnedError as error:
            print(error.lock_name)
    """
    assert run(source, urls) == "alone\n"


def test_a_program_runs_with_a_changed_import(connection):
    from redlock_client.redis_py import Lock

    with Lock(connection, "changed", 20) as lock:
        assert Client(connection, node_timeout=2).holder("changed").owner.encode() == lock.local.token
        assert not lock.acquire(0, False)
        assert not connection.lock("changed").acquire(blocking=False)
        assert lock.extend(20) and connection.ttl("changed") > 20
        assert lock.extend(-60) and lock.owned()
    assert lock.local.token is None
    with connection.lock("changed"):
        assert not connection.lock("changed", lock_class=Lock).acquire(blocking=False)
    assert connection.lock("short", 1, lock_class=Lock).acquire()
    eventually(lambda: not connection.exists("short"), 30)


def test_a_program_for_asyncio_runs_with_a_changed_import(urls):
    from redlock_client.redis_py import AsyncLock

    async def main():
        from redis.asyncio import Redis

        lock = Redis.from_url(urls[0]).lock("changed:aio", 20, lock_class=AsyncLock)
        assert await lock.acquire() and await lock.owned() and not await lock.acquire(False)

        async def release():
            await lock.release()

        await asyncio.create_task(release())
        assert not await lock.locked()

    asyncio.run(main())


def test_the_originals_and_the_drop_ins_see_one_another(connection):
    from redlock_client.redis_py import Lock

    ours, theirs = Lock(connection, "beside", 20), connection.lock("beside", 20)
    for holder, other in [(ours, theirs), (theirs, ours)]:
        with holder:
            assert other.locked() and not other.owned()
        assert not other.locked()
    with Client(connection, node_timeout=2).lock("beside"):
        assert ours.locked()
    with Redlock(key="beside", masters=[connection]):
        # pottery's scripts compare this value with their own.
        assert connection.get("redlock:beside")


def locks_on(master, observer, **options):
    """Whether pottery's lock by way of `master` is on the server of `observer`."""
    # Nothing may connect to a default server that the test has not started.
    assert ":6379" not in url_of(master)
    with Redlock(key="there", masters={master}, context_manager_timeout=20, **options):
        return observer.exists("redlock:there") == 1


def test_a_client_from_sentinels_names_their_master(tmp_path):
    if not shutil.which("redis-server"):
        pytest.skip("there is no redis-server to be the Sentinel")
    master, port = free_port(), free_port()
    configuration = tmp_path / "sentinel.conf"
    configuration.write_text(
        f"port {port}\nbind 127.0.0.1\nrequirepass s&1\n"
        f"sentinel monitor main 127.0.0.1 {master} 1\nsentinel auth-pass main m/1\n"
    )
    command = ["redis-server", "--port", str(master), "--bind", "127.0.0.1", "--requirepass", "m/1"]
    with running(command, master), running(["redis-server", configuration, "--sentinel"], port):
        sentinel = redis.Sentinel([("127.0.0.1", port)], sentinel_kwargs={"password": "s&1"})
        observer = redis.Redis("127.0.0.1", master, db=2, password="m/1")
        named = sentinel.master_for("main", password="m/1", db=2)
        with pytest.raises(LockUnsupportedError, match="best_effort=True"):
            locks_on(named, observer)
        assert locks_on(named, observer, best_effort=True)
        with pytest.raises(LockConfigError, match="master_for"):
            url_of(sentinel.slave_for("main"))


def test_credentials_come_from_a_provider():
    with server("--requirepass", "admin") as port:
        admin = redis.Redis("127.0.0.1", port, password="admin")
        admin.execute_command("ACL SETUSER app on >p@ss ~* +@all")
        admin.execute_command("ACL SETUSER open on nopass ~* +@all")
        for login in [("app", "p@ss"), (None, "admin"), ("open", None)]:
            provider = redis.UsernamePasswordCredentialProvider(*login)
            assert locks_on(redis.Redis("127.0.0.1", port, credential_provider=provider), admin)


def test_the_settings_for_tls_are_used(tmp_path):
    if not shutil.which("openssl"):
        pytest.skip("there is no openssl to make certificates")

    def certify(name, *options):
        files = ["-keyout", f"{name}.key", "-out", f"{name}.crt", "-subj", f"/CN={name}"]
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        command = ["openssl", "req", "-x509", *key, *files, *options]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
        return str(tmp_path / f"{name}.crt"), str(tmp_path / f"{name}.key")

    authority, _ = certify("ca")
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    certificate, key = certify("node", "-CA", "ca.crt", "-CAkey", "ca.key", *extensions)
    port = free_port()
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority]
    with server("--tls-port", str(port), "--tls-auth-clients", "yes", *files) as plain:
        own = {"ssl": True, "ssl_certfile": certificate, "ssl_keyfile": key}
        trusting = redis.Redis("127.0.0.1", port, ssl_ca_certs=authority, **own)
        assert locks_on(trusting, redis.Redis("127.0.0.1", plain))
        identity = f"ssl_certfile={quote(certificate)}&ssl_keyfile={quote(key)}"
        for trust in (f"ssl_cert_reqs=required&ssl_ca_certs={quote(authority)}", "ssl_cert_reqs=CERT_NONE"):
            with Client(f"valkeys://127.0.0.1:{port}?{identity}&{trust}", node_timeout=2).lock("by URL") as lock:
                assert lock.token
        with pytest.raises(redlock_client.LockUnavailableError, match="certificate"):
            Client(f"valkeys://127.0.0.1:{port}?{identity}", node_timeout=2).lock("k").acquire(False)
        with pytest.raises(redlock_client.LockError):
            Client(redis.Redis("127.0.0.1", port, **own), node_timeout=2).lock("k").acquire(False)
        # An authority turns TLS on, which the plain port does not speak.
        with_authority = Client(f"redis://127.0.0.1:{plain}", ca_pem=(tmp_path / "ca.crt").read_bytes())
        with pytest.raises(redlock_client.LockUnavailableError, match="rediss://"):
            with_authority.lock("k").acquire(False)
        with pytest.raises(LockConfigError, match="same settings for TLS"):
            Client([trusting, "rediss://127.0.0.1:1"])


def test_what_cannot_be_carried_over_is_refused():
    class Tunnel(redis.Connection):
        def _connect(self):
            raise AssertionError

    for master, cause in [
        (redis.Redis(connection_pool=redis.ConnectionPool(Tunnel, port=1)), "Tunnel"),
        (redis.Redis(port=1, ssl=True, ssl_password="hunter2"), "ssl_password"),
        (redis.Redis(port=1, credential_provider=redis.CredentialProvider()), "get_credentials"),
        (object(), "no client of one server"),
    ]:
        with pytest.raises(LockConfigError, match=cause):
            Redlock(key="k", masters=[master])


def test_synchronize_keeps_its_servers(client, urls, monkeypatch):
    monkeypatch.setenv("REDIS_URL", "redis://127.0.0.1:1")

    @synchronize(key="twice", masters=iter(urls), timeout=5)
    def work():
        return client.holder("redlock:twice") is not None

    assert work() and work()
