"""Lets the HTTP application control a request's connection in ways that ASGI does not offer."""

from contextlib import AbstractContextManager, nullcontext

# The key under which `scope["state"]` holds the request's `ConnectionControl`.
STATE_NAME = "taskq.connection"


class ConnectionControl:
    """Controls the connection of a request. This base class does nothing."""

    def held_up(self) -> AbstractContextManager[None]:
        """Returns a context manager that suspends the timeout for receiving the request.

        The application suspends the timeout whenever it pauses reading the body, because that
        delay is not the client's fault.
        """
        return nullcontext()

    def cut_off(self) -> None:
        """Closes the connection immediately, even in the middle of a response."""
