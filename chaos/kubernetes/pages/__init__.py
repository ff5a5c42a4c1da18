"""Tests the guides in `deploy/k8s` by running their commands on a real Kubernetes cluster."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

from chaos.kubernetes import lab, s3
from chaos.kubernetes.pages.reader import new_reader

# The blocks that are not played, by a part of their text, with the reason.
NOT_PLAYED = {
    ".ci/image": "there is no registry; the image is already on all machines",
    "kubectl drain": "an exercise drains machines under load",
    "kubectl taint": "an exercise switches a machine off under load",
    "monitoring.coreos.com": "there is no Prometheus operator; a test of the manifests renders it",
    "kubectl patch pvc": "local volumes cannot be expanded",
}


def substitutions(image: str, endpoint: str) -> dict[str, str]:
    """All that differs from what the pages and manifests say: patterns, and their replacements."""
    tag, written = image.partition(":")[2], r"(?:dev|\d+\.\d+\.\d+[.\w]*)\b"
    return {
        r"registry\.example\.com/": "",
        rf"(taskq:|tag=){written}": rf"\g<1>{tag}",
        rf"([Tt]ag: ){written}": rf'\1"{tag}"',
        r"https://s3\.example\.com": endpoint,
        # Five nodes must fit on three machines.
        r"antiAffinity: required": "antiAffinity: preferred",
    }


@dataclass(frozen=True)
class Reading:
    """Pages that one reader follows in order, and the namespaces that they create."""

    pages: tuple[str, ...]
    namespaces: tuple[str, ...]
    needs_s3: bool = False

    def __call__(self, image: str) -> None:
        """Plays the pages with this image, and deletes their namespaces. Raises Failed."""
        with ExitStack() as stack:
            server = stack.enter_context(s3.server()) if self.needs_s3 else None
            stack.callback(self._clean_up)
            replaced = substitutions(image, server.endpoint if server else "")
            somebody = stack.enter_context(
                new_reader(replaced, server.environment if server else {})
            )
            for page in self.pages:
                somebody.follow(page)

    def _clean_up(self) -> None:
        # A namespace that still has pods is deleted only after half of their grace period.
        kinds = "statefulset,deployment,job,pod"
        for namespace in self.namespaces:
            lab.kubectl("-n", namespace, "delete", kinds, "--all", "--cascade=foreground")
        lab.kubectl("delete", "namespace", "--ignore-not-found", *self.namespaces)


READINGS = {
    "first-cluster": Reading(("README.md",), ("taskq-dev",)),
    "production": Reading(
        ("production.md", "operations.md", "recovery.md"), ("taskq", "shop"), needs_s3=True
    ),
    "gitops": Reading(("gitops.md",), ("taskq",)),
    "kustomize": Reading(("kustomize.md",), ("taskq-dev", "taskq"), needs_s3=True),
}
PAGES: dict[str, Callable[[str], None]] = dict(READINGS)
