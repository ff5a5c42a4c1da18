"""taskq on a real Kubernetes that runs on this machine. See README.md."""
