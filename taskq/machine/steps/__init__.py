"""Workflows: steps, children, timers and signals (`docs/internals/steps.md`)."""
