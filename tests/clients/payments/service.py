"""A payment service for payments.py. It prints its port."""
import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Annotated

import redlock_client.asyncio
import uvicorn
from fastapi import Depends, FastAPI, Response
from redlock_client import Client
from redlock_client.base import BaseLock

URLS = os.environ["LOCK_URLS"].split(",")
LEDGER = Path(os.environ["LEDGER"])

app = FastAPI()
for_threads = Client(URLS, cluster=True)
for_tasks = redlock_client.asyncio.Client(URLS, cluster=True)


def lock_in_thread(account: int) -> Iterator[BaseLock]:
    with for_threads.lock(f"account:{account}", timeout=600, blocking_timeout=60, fenced=True) as lock:
        yield lock


async def lock_in_task(account: int) -> AsyncIterator[BaseLock]:
    async with for_tasks.lock(f"account:{account}", timeout=600, blocking_timeout=60, fenced=True) as lock:
        yield lock


async def pay(account: int, payment: int, lock: BaseLock) -> Response:
    file = LEDGER / str(account)
    made = [int(line.split()[0]) for line in file.read_text().splitlines()]
    if payment in made:
        return Response(status_code=200)
    await asyncio.sleep(0.005)
    while len(made) == 4 and not (LEDGER.parent / "killed").exists():
        await asyncio.sleep(0.005)
    with file.open("a") as entries:
        entries.write(f"{payment} {len(made) + 1} {lock.token}\n")
    return Response(status_code=201)


@app.post("/sync/{account}/{payment}")
async def pay_under_thread(account: int, payment: int, lock: Annotated[BaseLock, Depends(lock_in_thread)]) -> Response:
    return await pay(account, payment, lock)


@app.post("/async/{account}/{payment}")
async def pay_under_task(account: int, payment: int, lock: Annotated[BaseLock, Depends(lock_in_task)]) -> Response:
    return await pay(account, payment, lock)


listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
print(listener.getsockname()[1], flush=True)
uvicorn.Server(uvicorn.Config(app, log_level="warning")).run([listener])
