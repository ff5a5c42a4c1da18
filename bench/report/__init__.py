"""Keeps measurements, and writes RESULTS.md from them."""
