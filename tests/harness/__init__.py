"""Starts servers, clusters and proxies for the tests in Python, the benchmarks and the failover demo."""
