"""The suite round-trips: what an operation costs in round trips, processor time and hand-offs."""
