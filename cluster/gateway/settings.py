"""What a node tells its gateway: the settings that concern it, and the sockets that listen."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, ConfigDict, SecretStr, field_serializer

from cluster.config.groups import Api, Broker, Monitoring
from cluster.config.webhooks import Webhooks


class Bounds(BaseModel):
    """How many calls may wait, and what the node allows: requests on a connection, connections."""

    model_config = ConfigDict(frozen=True)

    waiting_count_max: int = Api().max_waiting_calls
    waiting_per_key_max: int = Api().max_waiting_calls_per_key
    pacing_factor: int = Api().pacing_factor
    request_count_max: int = Broker().max_requests_in_flight
    connection_count_max: int = Broker().max_connections


class GatewaySettings(BaseModel):
    """See the module. Of keys the gateway knows only what clients send.

    `rest`, `grpc`: descriptors of the sockets that listen, which the process has inherited.
    `login_secrets`: the descriptor of the file with the secrets that seal the page's cookies.
    """

    model_config = ConfigDict(frozen=True)

    node_id: str
    version: str
    api: Api
    monitoring: Monitoring
    auth_enabled: bool
    rest: tuple[int, ...]
    login_secrets: int
    grpc: tuple[int, ...]
    webhooks: Webhooks = Webhooks()
    bounds: Bounds = Bounds()

    @field_serializer("webhooks")
    def _with_secrets(self, group: Webhooks) -> dict[str, Any]:
        """The gateway signs with them. By default pydantic would send stars."""
        secrets = {key: one.get_secret_value() for key, one in group if isinstance(one, SecretStr)}
        return group.model_dump(mode="json") | secrets
