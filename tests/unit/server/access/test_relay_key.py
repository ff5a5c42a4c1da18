"""The key that `taskq up` gives its node for the relay of an outbox."""

from cluster.config.groups import ApiKey, Auth
from cluster.server.access.access import Access
from taskq.client.network.credential import hash_of
from taskq.errors import Refusal

AUTH = Auth(enabled=True, api_keys=(ApiKey(hash=hash_of("site"), role="worker"),))


def test_it_stays_a_producer_when_the_configured_keys_change():
    access = Access.of(AUTH, "relay")
    grant = access.admit("relay")
    access.replace([ApiKey(hash=hash_of("next"), role="worker")])
    assert access.is_still_valid(grant)
    assert access.admit("relay").rights == ("producer", "*")


def test_an_empty_variable_is_no_key():
    assert isinstance(Access.of(AUTH, "").admit(""), Refusal)


def test_other_nodes_still_open_the_cursors_of_this_one():
    cursor = Access.of(AUTH, "relay").cursors.seal(b"place")
    assert Access.of(AUTH).cursors.open(cursor) == b"place"
