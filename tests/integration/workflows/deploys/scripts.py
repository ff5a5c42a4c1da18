"""Workflows that follow a script, as plain functions and as coroutines.

The words of a script:

- `undo:a`, `undo:a:late`: an undo that refunds `a`, with an optional reason. `always:a` is similar.
- `pay:a`: the step "pay a". `mail:a`: the step "mail". `child:a`: a child that the script awaits.
- `gather:ab`: a gather with one child for each letter. `+` gives them all a further argument.
- `shield(...)`, `commit(...)`, `called(...)`: those blocks, and a workflow that is called.
  Commas separate the words inside.
- `wait`, `sleep`, `each` (which reads one signal), and `rollback`.

A word that ends with `!` has `check_arguments=False`. A word that begins with `old?` or `new?` runs
only if `taskq.patched` returns False, or True.
"""

import taskq
from tests.integration.workflows.scene import go


class Script:
    """The workflow of a scene. A deploy replaces its `text`."""

    def __init__(self, scene, is_async):
        self.scene = scene
        self.is_async = is_async
        self.text = ""
        # The results of the gathers in the latest run.
        self.gathered = []
        self._refund = scene.app.task(name="refund")(self._record_refund)
        function = self._play_async if is_async else self._play
        self._called = scene.app.workflow(name="called")(function)

    def start(self, text, broken=()):
        self.text = text

        def plain():
            self._play(self.text.split())

        async def coroutine():
            await self._play_async(self.text.split())

        return self.scene.start(coroutine if self.is_async else plain, broken)

    def deploy(self, text, wakes=1):
        self.text = text
        return self.scene.wake(wakes)

    def redrive(self, text):
        self.text = text
        return self.scene.redrive()

    def cancel(self, text):
        self.text = text
        self.scene.handle.cancel()
        return self.scene.run()

    def _record_refund(self, what, reason=""):
        self.scene.effects.append(f"-{what}")

    def _play(self, words):
        for word in words:
            block, _, inner = word.removesuffix(")").partition("(")
            if block == "called":
                self._called(inner.split(","))
            elif inner:
                with getattr(taskq, block)():
                    self._play(inner.split(","))
            else:
                self._call(word)

    async def _play_async(self, words):
        for word in words:
            block, _, inner = word.removesuffix(")").partition("(")
            if block == "called":
                await self._called(inner.split(","))
            elif inner:
                with getattr(taskq, block)():
                    await self._play_async(inner.split(","))
            elif awaitable := self._call(word):
                await awaitable

    def _call(self, word):
        """Makes the call for a word. In a coroutine, returns what must be awaited, if anything."""
        branch, _, word = word.rpartition("?")
        if branch and taskq.patched("change") != (branch == "new"):
            return None
        options = {"check_arguments": not word.endswith("!")}
        kind, *args = word.removesuffix("!").split(":")
        task = self.scene.task.options(**options)
        step = (taskq.step_async if self.is_async else taskq.step).options(**options)
        match kind:
            case "undo" | "always":
                spec = self._refund.options(**options).spec(*args)
                return taskq.undo(spec, always=kind == "always")
            case "rollback":
                return taskq.rollback()
            case "pay":
                return step(f"pay {args[0]}", self.scene.do, *args)
            case "gather":
                extra = ["more"] if args[0].endswith("+") else []
                args = [task.spec(item, *extra) for item in args[0].removesuffix("+")]
            case "child" | "wait" | "sleep" | "each":
                pass
            case _:
                return step(kind, self.scene.do, *args or [kind])
        return (self._wait_async if self.is_async else self._wait)(kind, task, args)

    def _wait(self, kind, task, args):
        match kind:
            case "gather":
                self.gathered = taskq.gather("all", args)
            case "child":
                task.submit(*args).result()
            case "wait":
                go.wait()
            case "sleep":
                taskq.sleep("pause", 60)
            case "each":
                next(go.each())

    async def _wait_async(self, kind, task, args):
        match kind:
            case "gather":
                self.gathered = await taskq.gather_async("all", args)
            case "child":
                await (await task.submit_async(*args))
            case "wait":
                await go.wait_async()
            case "sleep":
                await taskq.sleep_async("pause", 60)
            case "each":
                await anext(go.each())
