"""A queue that was declared costs a send nothing."""

from typing import Any
from unittest.mock import patch

import kombu


def test_only_a_declaration_that_kombu_has_cached_is_skipped(connection: Any) -> None:
    producer = connection.Producer()
    lasting, passing = kombu.Queue("lasting"), kombu.Queue("passing", auto_delete=True)
    assert producer.maybe_declare(lasting, retry=True)
    with patch.object(kombu.Queue, "bind", side_effect=AssertionError):
        assert not producer.maybe_declare(lasting, retry=True)
    lasting(producer.channel).delete()
    assert producer.maybe_declare(lasting, retry=True)
    assert all(producer.maybe_declare(passing, retry=True) for _ in range(2))
