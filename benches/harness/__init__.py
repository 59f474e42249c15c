"""scripts/bench: its suites, and what they share. Tests and the demo start their clusters with it too."""
