"""The suites that measure Holdfast beside another system, or beside another build."""
