"""What the locks for threads and those for asyncio have in common."""

import copy
import functools
import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from types import FrameType
from typing import Any, NamedTuple, Self

from . import _losses, _native
from ._acquisitions import WAITS_FOR_ITSELF, Acquisition, Acquisitions
from ._callbacks import Callbacks, LockEvent
from ._decorators import naming, under_lock
from ._holds import Hold, Holds
from ._owners import Owner, Request
from ._redis import Node, Provider, Tls, node_of, several, shared_tls
from ._settings import TIMEOUT, ClientSettings, Settings
from ._settings import Name as Name
from ._settings import to_bytes as to_bytes
from ._waiting import translate
from .errors import (
    LockConfigError,
    LockContendedError,
    LockError,
    LockNotOwnedError,
    LockUnavailableError,
    LockUnsupportedError,
)
from .simulator import Simulator

LOST = "the lock was lost: stop touching the resource"

SHARED_NODE_TIMEOUT = 1.0
"""How long programs for other libraries wait for one server, in seconds. It is pottery's default."""

_EXTENSION_MIN = 0.01
"""The shortest time to live that the binding accepts, in seconds."""

_logger = logging.getLogger("redlock_client")


class Holder(NamedTuple):
    """Who holds a lock."""

    owner: str
    """Identifies the acquisition."""
    token: int | None
    """The fencing token, if the nodes give one."""
    value: bytes
    """What the holder said about itself, by default `host:pid`. Redis and Valkey do not store it."""
    since: float | None
    """Since when it holds the lock, like `time.time()`. Redis and Valkey do not know it, and Holdfast not
    of several resources that were locked together."""
    waiters: int
    """How many clients wait in the queues of the nodes. Redis and Valkey have none."""
    remaining: float | None = None
    """For how many seconds it holds the lock without another renewal. Only Holdfast tells it."""


@functools.cache
def _without_finalizer(kind: type) -> type:
    """A subclass may release the lock in `__del__`. That must not run when the value of `as` is dropped."""
    return type(kind.__name__, (kind,), {"__del__": lambda _: None})


class BaseLock:
    """A lock. Locks nothing until it is acquired, which can be done any number of times.

    Once acquired, it ends by `release` or by its time, never with this object, a thread or a task.

    A lock that `with` takes belongs to that block: leaving it releases the lock, and the value of `as`
    works, on any thread or task. One that `acquire` takes belongs to the calling thread or task, unless
    `thread_local` is false.
    """

    # The value of `as` is a second object, which shares all attributes but this one.
    __slots__ = ("__dict__", "__weakref__", "_block")

    _refuses_its_holder = True
    """Whether `acquire` by the holder is an error. Otherwise the holder waits like anybody else."""

    def __init__(
        self,
        client: BaseClient[Any],
        settings: Settings,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
    ) -> None:
        self._client = client._native
        self._callbacks = client._callbacks
        self._acquisitions = client._acquisitions
        self._holds = Holds()
        self._block: Hold | None = None
        self._settings = settings
        self.name: Any = None
        """The resource or resources, as they were named."""
        self.timeout: float | None = settings.timeout
        self.sleep = settings.sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.thread_local = thread_local
        self.raise_on_release_error = True

    def _wait(self, blocking: bool | None, blocking_timeout: float | None) -> float | None:
        """How long to wait, in seconds. `None` has no limit."""
        if not (self.blocking if blocking is None else blocking):
            return 0.0
        wait = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        # Programs pass what is left until a deadline.
        return None if wait is None else max(wait, 0.0)

    def _with(self, sleep: float | None) -> Settings:
        """The settings for one acquisition."""
        settings, timeout = self._settings, TIMEOUT if self.timeout is None else self.timeout
        sleep = self.sleep if sleep is None else sleep
        if (sleep, timeout) == (settings.sleep, settings.timeout):
            return settings
        return replace(settings, sleep=sleep, timeout=timeout)

    def _refuse_token(self, token: object) -> None:
        if token is not None:
            raise LockUnsupportedError(
                "acquire takes no token, because each attempt needs a random one: "
                "describe the holder with Client.lock(value=...)",
                lock_name=self.name,
            )

    def _place(self) -> object:
        """The calling thread, or task if the lock is for asyncio."""
        raise NotImplementedError

    def _is_open_to_others(self, hold: Hold) -> bool:
        """Whether any thread or task can use and release it."""
        return not self.thread_local

    def _find(self) -> Hold | None:
        """What the caller holds through this object, or has lost."""
        if self._block is not None and not self._block.is_released:
            return self._block
        own = self._holds.of_caller(self._place())
        # A block whose lock has been released must not take that of another block.
        others = (hold for hold in self._holds.newest_first() if self._block is None or hold.frame is None)
        return own or next(filter(self._is_open_to_others, others), None)

    def _enter_again(self, owner: Owner, settings: Settings, wait: float | None) -> Acquisition | None:
        """Enters a re-entrant lock that `owner` holds. Refuses a wait for its own lock."""
        if not self._refuses_its_holder:
            return None
        if self.thread_local and not settings.reentrant:
            for hold in self._holds.newest_first():
                if hold.request.owner is owner and not hold.acquisition.is_over():
                    raise LockError(WAITS_FOR_ITSELF, lock_name=self.name)
        return self._acquisitions.enter(owner, self.name, settings, wait)

    def _receive(self, request: Request, held: _native.Held, settings: Settings) -> Acquisition:
        """Records a lock that the nodes have granted."""
        acquisition = Acquisition(self.name, held, settings, request, self._callbacks)
        # Without `thread_local`, somebody else may release the lock while its owner waits.
        if self._refuses_its_holder and (self.thread_local or settings.reentrant):
            self._acquisitions.add(acquisition)
        if settings.renew:
            _losses.watch(acquisition)
        return acquisition

    def _contended(self, occupant: str) -> LockContendedError:
        message = f"somebody else holds the lock{occupant}, and the time to wait is over"
        return LockContendedError(message, lock_name=self.name)

    def _enter_block(self, frame: FrameType) -> Self:
        """Gives what the caller has just acquired to the `with` block in `frame`. Returns the value of `as`."""
        hold = self._find_acquired()
        if hold is not None:
            self._holds.enter_block(hold, frame)
            # A loss inside a block is logged also if the lock is not renewed.
            _losses.watch(hold.acquisition)
        return self._of_block(hold)

    def _find_acquired(self) -> Hold | None:
        """`None` if another thread or task has released it already."""
        hold = self._holds.of_caller(self._place())
        return hold if hold is not None and hold.frame is None else None

    def _of_block(self, hold: Hold | None) -> Self:
        """This lock, as an object that means `hold` on every thread and task."""
        kind: type = type(self)
        lock: Self = object.__new__(_without_finalizer(kind) if hasattr(kind, "__del__") else kind)
        lock.__dict__ = self.__dict__
        lock._block = hold
        return lock

    def _give_up(self, hold: Hold | None) -> Acquisition:
        """Takes `hold` out of this object, for its release."""
        if hold is None or not self._holds.remove(hold):
            raise LockNotOwnedError(
                "the caller does not hold the lock: to release it on another thread or task than the one "
                "that has acquired it, use `with`, or thread_local=False",
                lock_name=self.name,
            )
        return hold.acquisition

    def _leave(self, acquisition: Acquisition) -> bool:
        """Ends one entry. Returns whether it was the last, which must release the lock."""
        acquisition.entries -= 1
        if acquisition.entries == 0:
            _losses.settle(acquisition)
        elif acquisition.is_over():
            raise LockNotOwnedError(LOST, lock_name=self.name)
        return acquisition.entries == 0

    def _log_unconfirmed(self, failure: LockUnavailableError) -> None:
        """The work is done. The error would look like one of `acquire`, and make callers repeat the work."""
        _logger.warning("the release of the lock %r is not confirmed, so it may have to expire: %s", self.name, failure)

    def _release_failed(self, failure: LockError, error: BaseException | None) -> None:
        """Handles a failed release at the end of a `with` block, which `error` may have ended."""
        if not self.raise_on_release_error:
            _logger.warning("the lock %r was not released: %s", self.name, failure)
        elif error is None:
            # Otherwise the error of the work says more.
            raise failure

    @property
    def _held(self) -> _native.Held | None:
        """The lock under which the caller works: its own, or that of the code that has started it."""
        hold = self._find() or self._holds.around_caller()
        return None if hold is None else hold.acquisition.held

    def _extension(
        self, held: _native.Held | None, additional_time: float, replace_ttl: bool
    ) -> tuple[_native.Held, float] | None:
        """What to extend, and for how many seconds from now; `None` if the lock is renewed anyway."""
        remaining = 0.0 if held is None else held.remaining()
        if held is None or remaining == 0:
            raise LockNotOwnedError("the lock is not held any more", lock_name=self.name)
        if self._with(None).renew:
            return None
        if hold := self._find():
            hold.acquisition.log_long_hold()
        duration = additional_time if replace_ttl else remaining + additional_time
        return held, max(duration, _EXTENSION_MIN)

    @property
    def token(self) -> int | None:
        """The fencing token, to be sent with every read and write; `None` on Redis, Valkey and with `classic`.

        Raises `LockNotOwnedError` once the lock is lost. So it does for a caller who does not hold the
        lock, if that is `fenced` or others hold it through this object.
        """
        held = self._held
        if held is None:
            if self._settings.fenced or self._holds.newest_first():
                message = "the caller does not hold the lock: pass it the value of `with … as`, or the token"
                raise LockNotOwnedError(message, lock_name=self.name)
            return None
        if held.remaining() == 0:
            raise LockNotOwnedError(LOST, lock_name=self.name)
        return held.token

    @property
    def remaining(self) -> float:
        """For how many seconds the lock is held without another renewal; 0 if it is not held.

        Check it before each effect: after a pause of this process the lock may be lost.
        """
        hold = self._find()
        return 0.0 if hold is None else hold.acquisition.held.remaining()


class BaseClient[L: BaseLock]:
    """The nodes. Connects when the first lock is acquired, and again in a forked process.

    `nodes` are URLs such as `redis://host:6379` or `rediss://user:password@host`. Every client must
    name the same nodes. With `cluster` they are members of one Raft cluster, or one single server.
    `node_timeout` is how long to wait for the answer of one node, in seconds; by default it follows the `timeout` of the
    lock and the measured round trips. `key_prefix` comes before every name.
    `ca_pem` holds the certificates to trust instead of those of the system, and turns TLS on for all nodes.
    With `classic`, locks on Holdfast are keys of `SET NX PX`, as on Redis, and have no token. Choose it
    while other libraries lock the same names.
    `best_effort` accepts locks that the nodes can drop, as behind Sentinels or by eviction.

    `credential_provider` is asked for each new connection. It is one of redis-py, or a function that
    returns a password or `(user, password)`.
    `on_event` gets a `LockEvent` whenever a wait or a lock ends. It runs on any thread, and must not block.
    `in_memory` keeps the locks in this client, without nodes, for tests; see `simulator`.

    A node can also be a client or pool of redis-py or valkey-py. Its address, credentials and settings
    for TLS are used, not its connections.
    """

    _lock: Callable[..., L]

    def __init__(
        self,
        nodes: str | Sequence[str] | Any = (),
        *,
        cluster: bool = False,
        node_timeout: float | None = None,
        key_prefix: Name = b"",
        ca_pem: bytes | None = None,
        classic: bool = False,
        best_effort: bool = False,
        credential_provider: Any = None,
        on_event: Callable[[LockEvent], object] | None = None,
        in_memory: bool = False,
    ) -> None:
        servers = [node_of(node) for node in several(nodes)]
        tls = shared_tls(servers)
        if ca_pem is not None:
            tls = (tls or Tls())._replace(ca_pem=ca_pem, verify=True)
        providers = {number: node.provider for number, node in enumerate(servers) if node.provider}
        if credential_provider is not None:
            providers = dict.fromkeys(range(len(servers)), Provider(credential_provider))
        settings = ClientSettings(
            nodes=[node.url for node in servers],
            with_provider=list(providers),
            cluster=cluster,
            node_timeout=node_timeout,
            key_prefix=to_bytes(key_prefix),
            tls=tls,
            classic=classic,
            best_effort=best_effort,
            reports_events=on_event is not None,
            in_memory=in_memory,
        )
        try:
            self._native = _native.Client(settings)
        except _native.Failure as failure:
            raise translate(failure) from None
        self._callbacks = Callbacks(self._native, on_event, providers)
        self._acquisitions = Acquisitions()

    def stats(self) -> dict[str, int]:
        """The counters of this client, such as `acquired`, `contended` and `lost`. A forked child begins at 0."""
        return dict(self._native.stats())

    @property
    def simulator(self) -> Simulator:
        """Lets a test make a lock busy, take it away, let its time run out, or cut the servers off. Needs `in_memory=True`."""
        try:
            return Simulator(self._native.simulator(), self._callbacks)
        except _native.Failure as failure:
            raise translate(failure) from None

    def lock(
        self,
        names: Name | Sequence[Name] | None = None,
        timeout: float | None = TIMEOUT,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        lock_class: None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
        *,
        name: Name | None = None,
        shared: bool = False,
        permits: tuple[int, int] | None = None,
        value: Name = b"",
        fenced: bool = False,
        max_hold: float | None = None,
        renew: bool = True,
        at_least: float | None = None,
        reentrant: bool = False,
    ) -> L:
        """Describes a lock on one or several resources. Sends nothing yet.

        `names`, or `name` as in redis-py: the resource, or a list of them.
        `timeout`: after how many seconds the lock ends if this process dies. `None` means 10.
        `renew`: whether the lock is renewed until it is released, even if the program no longer has
        the object. Otherwise it ends after `timeout` seconds, unless `extend` is called.
        `lock_class`: keeps the order of redis-py's arguments, and must be `None`.
        `raise_on_release_error`: whether a `with` block raises an error if its lock was lost, and in
        asyncio is cancelled at the loss.
        `sleep`: mean time between two attempts, in seconds. Holdfast servers have queues instead.
        `blocking`, `blocking_timeout`: whether to wait for the lock, and for how many seconds at most.
        `thread_local`: whether each thread that calls `acquire` is an owner of its own. Otherwise
        any thread can use and release what another one has acquired. In asyncio this is about tasks.
        `shared`: readers hold the lock together, and exclude a writer, who does not set this.
        `permits`: `(count, limit)` makes it a semaphore. All users must name the same limit.
        `value`: what `holder` tells others about this owner, instead of `host:pid`.
        `fenced`: acquire the lock only with a fencing token.
        `max_hold`: for how many seconds the lock is renewed at most.
        `at_least`: a lock that is released early stays taken until so many seconds after its grant,
        and then expires. `release` does not wait for that. Without a `blocking_timeout`, the others give
        up after a quarter of that time, and after 1 s at most.
        `reentrant`: a thread or task that holds the resource through this client enters its own lock,
        with the same token. The last one to leave releases it. Tasks and threads that it starts do not enter.
        """
        given = name if names is None else names
        if given is None or (name is not None and names is not None):
            raise TypeError("lock() needs either names or name")
        if lock_class is not None:
            raise LockConfigError("lock_class is not supported: leave it out", lock_name=given)
        resources = [given] if isinstance(given, (str, bytes, memoryview)) else given
        settings = Settings(
            [to_bytes(one) for one in resources],
            TIMEOUT if timeout is None else timeout,
            shared,
            permits,
            to_bytes(value),
            fenced,
            max_hold,
            sleep,
            renew,
            at_least or 0.0,
            reentrant,
        )
        lock = self._lock(self, settings, blocking, blocking_timeout, thread_local)
        lock.name, lock.raise_on_release_error = given, raise_on_release_error
        return lock

    def election(self, name: Name, value: Name, timeout: float = 10.0) -> L:
        """An election. Who holds the returned lock leads. `holder` tells others its `value`."""
        return self.lock(name, timeout, value=value)

    def synchronized[F: Callable[..., Any]](self, name: str | Callable[..., Any], **options: Any) -> Callable[[F], F]:
        """A decorator that runs each call of a plain or async function in a `with` block of a lock.

        `name` is a template such as `"orders:{order_id}"`, whose fields are the function's parameters.
        Or it is a function of the same arguments that returns a resource, or a list of them.
        `options` are those of `lock`.
        """
        # These modules import this one.
        from . import Lock, asyncio

        # A wrong option should fail here, and not at the first call.
        self.lock("", **options)
        for_threads, for_tasks = self._making(Lock), self._making(asyncio.Lock)

        def decorate(function: F) -> F:
            name_of = naming(name, function) if isinstance(name, str) else name
            return under_lock(
                function,
                lambda *args, **kwargs: for_threads.lock(name_of(*args, **kwargs), **options),
                lambda *args, **kwargs: for_tasks.lock(name_of(*args, **kwargs), **options),
            )

        return decorate

    def _making(self, kind: Callable[..., Any]) -> BaseClient[Any]:
        """A client with the same connections and acquisitions, whose locks are of this kind."""
        client = copy.copy(self)
        client._lock = kind
        return client


def shared_client(kind: Callable[..., Any], masters: Any, **options: Any) -> Any:
    """One client for all locks on the same servers: programs for other libraries have none of ours."""
    nodes = sorted(map(node_of, several(masters)), key=lambda node: node.url)
    return _cached_client(kind, tuple(nodes), **options)


# Bounded, because passwords can change all the time. A lock keeps its connections alive.
@functools.lru_cache(maxsize=64)
def _cached_client(kind: Callable[..., Any], nodes: tuple[Node, ...], **options: Any) -> Any:
    return kind(nodes, node_timeout=SHARED_NODE_TIMEOUT, **options)


def to_holder(found: Any) -> Holder | None:
    return None if found is None else Holder(*found)
