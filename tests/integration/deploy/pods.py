"""Derives a container's environment variables and files from a rendered pod template."""

from __future__ import annotations

import re
from dataclasses import dataclass

from tests.integration.deploy.rendering import Object, Objects


@dataclass(frozen=True)
class Pod:
    """The pod `name` of a template, whose ConfigMaps and Secrets are among `objects`."""

    objects: Objects
    template: Object
    name: str
    namespace: str

    @property
    def spec(self) -> Object:
        return self.template["spec"]

    @property
    def container(self) -> Object:
        (only,) = self.spec["containers"]
        return only

    @property
    def environment(self) -> dict[str, str]:
        """A value may name the variables before it, as $(NAME)."""
        fields = {"metadata.name": self.name, "metadata.namespace": self.namespace}
        found: dict[str, str] = {}
        for entry in self.container.get("env", ()):
            match entry.get("valueFrom"):
                case None:
                    text = re.sub(r"\$\((\w+)\)", lambda named: found[named[1]], entry["value"])
                case {"fieldRef": {"fieldPath": path}}:
                    text = fields[path]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    text = self.objects.data("Secret", name)[key].decode()
                case other:
                    raise NotImplementedError(other)
            found[entry["name"]] = text
        return found

    @property
    def claims(self) -> dict[str, str]:
        """By mount path. A mount without a volume is that of a claim template."""
        found = {}
        for path, (name, volume) in self._mounts().items():
            if volume is None:
                found[path] = f"{name}-{self.name}"
            elif "persistentVolumeClaim" in volume:
                found[path] = volume["persistentVolumeClaim"]["claimName"]
        return found

    def files(self, path: str) -> dict[str, bytes]:
        """The files of the ConfigMap or Secret that is mounted at `path`."""
        _, volume = self._mounts()[path]
        assert volume is not None
        if source := volume.get("configMap"):
            data = self.objects.data("ConfigMap", source["name"])
        else:
            source = volume["secret"]
            data = self.objects.data("Secret", source["secretName"])
        return {one["path"]: data[one["key"]] for one in source.get("items", ())} or data

    def _mounts(self) -> dict[str, tuple[str, Object | None]]:
        volumes = {one["name"]: one for one in self.spec.get("volumes", ())}
        return {
            one["mountPath"]: (one["name"], volumes.get(one["name"]))
            for one in self.container.get("volumeMounts", ())
        }
