"""scripts/bench --apps: real libraries on a cluster of three, beside Redis with two replicas."""
