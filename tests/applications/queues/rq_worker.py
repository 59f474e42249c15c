"""A worker of RQ with the settings of docs/using/connect.md."""
import socket

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Worker

from events import URL

keepalive = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3, socket.TCP_USER_TIMEOUT: 10_000}
redis = Redis.from_url(
    URL, socket_connect_timeout=3, retry=Retry(ConstantBackoff(1), -1),
    socket_keepalive=True, socket_keepalive_options=keepalive)
Worker(["default"], connection=redis).work()
