"""Runs each call of a function under a lock."""

import functools
import inspect
import re
import string
from annotationlib import Format
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, cast

from .errors import LockConfigError


def under_lock[F: Callable[..., Any]](
    function: F,
    lock: Callable[..., AbstractContextManager[Any]],
    async_lock: Callable[..., AbstractAsyncContextManager[Any]],
) -> F:
    """Wraps `function`. One of the other two makes the lock of each call from its arguments."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("a generator would run after its lock is released: take the lock inside it")

    async def awaiting(*args: Any, **kwargs: Any) -> Any:
        async with async_lock(*args, **kwargs):
            return await function(*args, **kwargs)

    def calling(*args: Any, **kwargs: Any) -> Any:
        with lock(*args, **kwargs):
            result = function(*args, **kwargs)
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("the coroutine would run after its lock is released: decorate the async def itself")
        return result

    # An object is async if its `__call__` is.
    is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)
    return cast(F, functools.wraps(function)(awaiting if is_async else calling))


def naming(template: str, function: Callable[..., Any]) -> Callable[..., str]:
    """What fills in `template` with the arguments of a call of `function`."""
    # The annotations may name types that are imported only for a type checker.
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    for _, field, _, _ in string.Formatter().parse(template):
        if field is not None and re.split(r"[.\[]", field)[0] not in signature.parameters:
            raise LockConfigError(
                f"{{{field}}} is no parameter of the function: name one, or double the braces", lock_name=template
            )

    def name(*args: Any, **kwargs: Any) -> str:
        call = signature.bind(*args, **kwargs)
        call.apply_defaults()
        return template.format_map(call.arguments)

    return name
