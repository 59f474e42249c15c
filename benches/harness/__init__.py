"""The benchmarks of a cluster of three: real libraries beside Redis with two replicas, and the harness for them."""
