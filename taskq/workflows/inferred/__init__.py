"""Infers from a workflow's bytecode which of its `except` blocks are compensation.

Compensation reverses earlier work, so a cancellation must not interrupt it.
`docs/reference/except-blocks.md` has the rules.

Do not extend these rules, because no set of rules can be right for all programs. A program that
they do not fit should use `taskq.undo` instead.

`coroutines/undoing.py` and `coroutines/pauses.py` apply the rules to asyncio tasks.
"""
