"""scripts/demo failover: the same clients and faults on Redis with Sentinel and on Holdfast."""
