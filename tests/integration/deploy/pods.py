"""Derives a container's environment variables and files from a rendered pod template."""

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
        """The container's variables. A value may refer to earlier ones, as `$(NAME)`."""
        fields = {"metadata.name": self.name, "metadata.namespace": self.namespace}
        variables: dict[str, str] = {}
        for entry in self.container.get("env", ()):
            match entry.get("valueFrom"):
                case None:
                    text = re.sub(
                        r"\$\((\w+)\)", lambda reference: variables[reference[1]], entry["value"]
                    )
                case {"fieldRef": {"fieldPath": path}}:
                    text = fields[path]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    text = self.objects.data("Secret", name)[key].decode()
                case other:
                    raise NotImplementedError(other)
            variables[entry["name"]] = text
        return variables

    @property
    def claims(self) -> dict[str, str]:
        """The volume claims by mount path. A mount without a volume uses a claim template."""
        claims = {}
        for path, (name, volume) in self._mounts().items():
            if volume is None:
                claims[path] = f"{name}-{self.name}"
            elif "persistentVolumeClaim" in volume:
                claims[path] = volume["persistentVolumeClaim"]["claimName"]
        return claims

    def files(self, path: str) -> dict[str, bytes]:
        """Returns the files of the ConfigMap or the Secret that is mounted at `path`."""
        _, volume = self._mounts()[path]
        assert volume is not None
        if source := volume.get("configMap"):
            data = self.objects.data("ConfigMap", source["name"])
        else:
            source = volume["secret"]
            data = self.objects.data("Secret", source["secretName"])
        return {item["path"]: data[item["key"]] for item in source.get("items", ())} or data

    def _mounts(self) -> dict[str, tuple[str, Object | None]]:
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", ())}
        return {
            mount["mountPath"]: (mount["name"], volumes.get(mount["name"]))
            for mount in self.container.get("volumeMounts", ())
        }
