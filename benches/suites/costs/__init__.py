"""The suites that measure what a feature or a load costs Holdfast."""
