"""scripts/bench: its suites, and what they share. They start their servers with tests/harness."""
