"""Runs all benchmarks, keeps their results, and writes RESULTS.md from them."""
