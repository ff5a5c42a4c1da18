"""Exercises that apply operations and faults to a Kustomize or Helm installation under load."""
