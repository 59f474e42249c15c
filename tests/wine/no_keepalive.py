"""A plugin for pytest. Hides the socket options that redis-py would set, and Wine 8.0 refuses."""

import socket

for option in ("TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT"):
    delattr(socket, option)
