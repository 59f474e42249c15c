"""Finds out which server a client or pool of redis-py or valkey-py talks to, and how.

Invariant: the result names the same server with the same credentials, or there is an error. A lock
on any other server would exclude nobody.
"""

import ssl
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode
from weakref import WeakKeyDictionary

from .errors import LockConfigError

# Options that decide where a connection goes or whom it trusts, and that have no counterpart here.
_UNSUPPORTED = (
    "redis_connect_func",
    "ssl_context",
    "ssl_include_verify_flags",
    "ssl_ocsp_expected_cert",
    "ssl_password",
    "ssl_validate_ocsp",
    "ssl_validate_ocsp_stapled",
)

_SELECTED_TIMEOUT = 1.0
"""How long a client may take to name its database, in seconds. A server that hangs must not stop the lock."""
_selected: WeakKeyDictionary[object, int] = WeakKeyDictionary()
"""The database in which a connection of each pool was found."""


class Tls(NamedTuple):
    """The settings for `rediss://` nodes. The binding reads these attributes."""

    ca_pem: bytes | None = None
    identity: tuple[bytes, bytes] | None = None
    """The client's certificate and key."""
    verify: bool = True

    def __repr__(self) -> str:
        return "Tls(...)"


class Provider:
    """A credential provider of redis-py, or a function like its `get_credentials`."""

    def __init__(self, source: Any) -> None:
        self._source = source
        self._get = getattr(source, "get_credentials", source)
        # That of the base class only raises an error.
        if not callable(self._get) or getattr(self._get, "__qualname__", "") == "CredentialProvider.get_credentials":
            raise LockConfigError("the credential_provider has no get_credentials(): give it one, or pass a function")

    def login(self) -> tuple[str | None, str]:
        """Asks for the user and the password."""
        answer = self._get()
        user, password = (None, answer) if isinstance(answer, str) else (None, *answer)[-2:]
        return user or None, password or ""

    # Clients are shared by their nodes, and not every provider can be hashed.
    def __hash__(self) -> int:
        return id(self._source)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Provider) and self._source is other._source


class Node(NamedTuple):
    """A server, and what a client of redis-py has besides its URL."""

    url: str
    tls: Tls | None = None
    provider: Provider | None = None


def _refuse(what: str) -> LockConfigError:
    return LockConfigError(f"{what}: name the server by a URL such as redis://host:6379 instead")


def _provider(options: Mapping[str, Any]) -> Provider | None:
    source = options.get("credential_provider")
    return None if source is None else Provider(source)


def _login(options: Mapping[str, Any], provider: Provider | None = None) -> tuple[str, str]:
    user, password = provider.login() if provider else (options.get("username"), options.get("password"))
    return quote(user or "", safe=""), quote(password or "", safe="")


def _tls(pool: Any) -> Tls | None:
    """The pool's settings for TLS, if it uses it. Refuses connections of an unknown kind."""
    options, classes = pool.connection_kwargs, pool.connection_class.__mro__
    connector = next((kind for kind in classes if "_connect" in vars(kind)), classes[0])
    if connector.__module__.partition(".")[0] not in ("redis", "valkey"):
        raise _refuse(f"connections of the class {classes[0].__name__} are not supported")
    for name in _UNSUPPORTED:
        if options.get(name):
            raise _refuse(f"the option {name} is not supported")
    if not any(kind.__name__ == "SSLConnection" for kind in classes):
        return None
    if (options.get("ssl_min_version") or 0) > ssl.TLSVersion.TLSv1_2:
        raise _refuse("an ssl_min_version above TLS 1.2 is not supported")
    data = options.get("ssl_ca_data") or b""
    if isinstance(data, bytes) and data:
        data = ssl.DER_cert_to_PEM_cert(data)
    authorities = [data.encode()] if data else []
    identity = None
    try:
        if options.get("ssl_ca_certs"):
            authorities.append(Path(options["ssl_ca_certs"]).read_bytes())
        if options.get("ssl_ca_path"):
            # OpenSSL reads the files whose names are a hash and a number.
            files = sorted(Path(options["ssl_ca_path"]).glob("*.[0-9]"))
            authorities.append(b"\n".join(file.read_bytes() for file in files))
        if options.get("ssl_certfile"):
            certificate = options["ssl_certfile"]
            key = options.get("ssl_keyfile") or certificate
            identity = Path(certificate).read_bytes(), Path(key).read_bytes()
    except OSError as error:
        raise LockConfigError(f"a file for TLS cannot be read: {error}") from error
    verify = options.get("ssl_cert_reqs", "required") not in (None, "none", ssl.CERT_NONE)
    return Tls(b"\n".join(authorities) if authorities else None, identity, verify)


def _place(options: Mapping[str, Any]) -> str:
    host = options.get("host", "localhost")
    return f"{f'[{host}]' if ':' in host else host}:{options.get('port', 6379)}"


def _sentinels(pool: Any, tls: Tls | None) -> tuple[str, str]:
    """The part of a URL that names the Sentinels and the master, and the query."""
    manager = pool.sentinel_manager
    if not pool.is_master:
        raise LockConfigError("a replica cannot grant locks: use master_for(), not slave_for()")
    if getattr(manager, "_force_master_ip", None):
        raise _refuse("the option force_master_ip is not supported")
    if any(character in pool.service_name for character in "/?#"):
        raise _refuse("a master with /, ? or # in its name is not supported")
    pools = [sentinel.connection_pool for sentinel in manager.sentinels]
    logins = {_login(one.connection_kwargs, _provider(one.connection_kwargs)) for one in pools}
    if len(logins) != 1:
        raise _refuse("there must be Sentinels, and all with the same credentials")
    if any(_tls(one) != tls for one in pools):
        raise _refuse("the Sentinels must have the same settings for TLS as their master")
    login = dict(zip(("sentinel_user", "sentinel_pass"), logins.pop(), strict=True))
    query = urlencode({name: value for name, value in login.items() if value}, safe="%")
    places = ",".join(_place(one.connection_kwargs) for one in pools)
    return f"{places}/{pool.service_name}", f"?{query}" if query else ""


def _refuse_select(master: Any, pool: Any, database: int) -> None:
    """Only the server knows of a SELECT. It moves one connection until that breaks, so no lock can follow it."""

    def ask() -> None:
        with suppress(Exception):
            _selected[pool] = master.client_info()["db"]

    # The pools for asyncio, which cannot be asked here, have neither attribute.
    has_connected = getattr(pool, "_created_connections", 0) or getattr(pool, "_connections", ())
    # A pipeline would only queue the question among the application's commands.
    if has_connected and pool not in _selected and not hasattr(master, "command_stack"):
        _selected[pool] = database
        asking = threading.Thread(target=ask, daemon=True)
        asking.start()
        asking.join(_SELECTED_TIMEOUT)
    if (selected := _selected.get(pool, database)) != database:
        raise LockConfigError(f"select() moves only one connection of a client: create the client with db={selected}")


def node_of(master: Any) -> Node:
    """The server of a URL, or of a client or pool of redis-py."""
    if isinstance(master, Node):
        return master
    if isinstance(master, str):
        return Node(master)
    pool = getattr(master, "connection_pool", master)
    if not hasattr(pool, "connection_class"):
        raise _refuse(f"a {type(master).__name__} is no client of one server")
    options, tls = pool.connection_kwargs, _tls(pool)
    user, password = _login(options)
    provider = _provider(options)
    database = int(options.get("db") or 0)
    _refuse_select(master, pool, database)
    if "path" in options:
        login = f"&user={user}" * bool(user) + f"&pass={password}" * bool(user or password)
        return Node(f"unix://{quote(str(Path(options['path']).absolute()))}?db={database}{login}", None, provider)
    scheme = "redis" if tls is None else "rediss"
    login = f"{user}:{password}@" if user or password else ""
    if hasattr(pool, "sentinel_manager"):
        place, query = _sentinels(pool, tls)
        return Node(f"{scheme}+sentinel://{login}{place}/{database}{query}", tls, provider)
    return Node(f"{scheme}://{login}{_place(options)}/{database}", tls, provider)


def several(masters: Any) -> tuple[Any, ...]:
    """The servers as a tuple, also if there is only one."""
    is_list = isinstance(masters, Iterable) and not isinstance(masters, str)
    return tuple(masters) if is_list else (masters,)


def shared_tls(nodes: Iterable[Node]) -> Tls | None:
    """The settings for TLS that the servers share, unless they are the default."""
    settings = {node.tls or Tls() for node in nodes if node.url.lstrip().startswith(("rediss", "valkeys"))}
    if len(settings) > 1:
        raise LockConfigError("all servers of a lock must have the same settings for TLS")
    return settings.pop() if settings - {Tls()} else None
