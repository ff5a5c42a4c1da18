"""Tests taskq on a real Kubernetes cluster that runs on this machine. See README.md."""
