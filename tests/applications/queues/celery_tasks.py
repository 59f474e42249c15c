"""Tasks of Celery with the settings of docs/using/connect.md. As a program it adds them."""
import socket
import ssl

from celery import Celery
from kombu.transport.redis import Transport

from events import URL, produce, report

keepalive = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3, socket.TCP_USER_TIMEOUT: 10_000}
app = Celery("celery_tasks", broker=URL)
app.conf.broker_transport_options = {
    "socket_timeout": 10, "socket_connect_timeout": 3, "visibility_timeout": 10,
    "socket_keepalive": True, "socket_keepalive_options": keepalive}
app.conf.broker_use_ssl = {"ssl_cert_reqs": ssl.CERT_REQUIRED}
app.conf.task_acks_late = True
Transport.connection_errors += (AttributeError,)


@app.task
def note(number: int) -> None:
    report("done", "task", number)


def submit(number: int) -> None:
    note.delay(number)
    report("acknowledged", "task", number)


if __name__ == "__main__":
    produce(submit)
