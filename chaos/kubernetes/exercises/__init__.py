"""What operators do to a cluster and what happens to it, under load, for kustomize and Helm."""
