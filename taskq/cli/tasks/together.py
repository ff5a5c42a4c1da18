"""Lets a command, whose client blocks, have several requests in progress at once."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from taskq.client import AsyncClient, Client
from taskq.client.core import finish, on_loop, thread_core


def ask_together[Subject, Reply](
    client: Client,
    ask: Callable[[AsyncClient, Subject], Awaitable[Reply]],
    subjects: Iterable[Subject],
) -> list[Reply]:
    """Calls `ask` for all subjects concurrently, and returns the replies in their order."""

    async def ask_all(core: AsyncClient) -> list[Reply]:
        return await asyncio.gather(*(ask(core, subject) for subject in subjects))

    core = thread_core(client)
    return finish(on_loop(core, ask_all, core.channel.timeout))
