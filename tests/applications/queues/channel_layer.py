"""Messages through channels_redis, to a named channel and to a channel group. Usage: channel_layer.py work|produce"""
import asyncio
import os
import sys
import time
from pathlib import Path

from channels_redis.core import RedisChannelLayer

from events import INTERVAL_S, URL, produce, report

# A channel group drops messages until it has a member.
JOINED = Path(os.environ["EVENTS"]).with_suffix(".joined")
layer = RedisChannelLayer(hosts=[URL])
loop = asyncio.new_event_loop()


async def receive(channel):
    # An error ends the worker, as it ends a consumer of Channels.
    while True:
        message = await layer.receive(channel)
        report("done", message["type"], message["number"])


async def work():
    own = await layer.new_channel()
    await layer.group_add("broadcast", own)
    JOINED.touch()
    await asyncio.gather(receive("direct"), receive(own))


def submit(number):
    kind, send = ("direct", layer.send) if number % 2 else ("broadcast", layer.group_send)
    loop.run_until_complete(send(kind, {"type": kind, "number": number}))
    report("acknowledged", kind, number)


if sys.argv[1] == "work":
    loop.run_until_complete(work())
else:
    while not JOINED.exists():
        time.sleep(INTERVAL_S)
    produce(submit)
