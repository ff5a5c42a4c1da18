"""Celery's programs on taskq: a transport for kombu and a result backend (`docs/celery.md`).

Importing this package teaches kombu `taskq://` and `taskqs://`. kombu has no entry points for
transports, but it loads those of serializers at its start. So the package is entered as a
serializer that neither encodes nor decodes, and a program needs no import of its own.

A queue of the cluster has none of AMQP's properties. They are kept in maps (`records.py`,
`bindings.py`), and the programs that use the transport enforce them: each checks a queue before it
uses it (`declarations.py`), and some look after it meanwhile (`upkeep.py`).
"""

from kombu.transport import TRANSPORT_ALIASES

# Encoder, decoder and content type, as `kombu.serialization.register` takes them.
NO_SERIALIZER = (None, None, "application/x-taskq-none")

for _scheme in ("taskq", "taskqs"):
    TRANSPORT_ALIASES.setdefault(_scheme, "taskq.contrib.celery.transport:Transport")
