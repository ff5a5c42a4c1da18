"""The entry point of `python -m cluster`, which `tq-broker` also calls.

Importing the broker is slow, so this module installs signal handlers first.
"""

# Until `main` has installed a handler, a Ctrl-C can be lost while a module loads. So import only
# modules that Python has already loaded, such as `_signal`, the C module behind `signal`.
import _signal  # type: ignore[import-not-found]
import os
import sys


def main() -> None:
    """Runs one broker node; see `cluster/node.py`."""
    _signal.signal(_signal.SIGINT, lambda *_: os._exit(0))
    import gc

    from cluster.early_signals import answer_early_signals
    from cluster.system import NEEDS_UNIX, can_run_node

    if not can_run_node():
        sys.exit(f"`tq-broker` {NEEDS_UNIX}")
    answer_early_signals()
    from cluster.lean_imports import import_structlog_without_rich

    gc.disable()  # imports make many objects and little garbage
    try:
        import_structlog_without_rich()
        sys.argv[0] = "tq-broker"  # `import taskq` then leaves out the client and the app
        # All messages must be registered before other modules build their tables from them.
        import taskq.messages  # noqa: F401
        from cluster import node
    except ImportError as error:
        from taskq.installation import install_command

        sys.exit(f"tq-broker: {error}; install the broker: {install_command('broker')}")
    from taskq.cli.last_words import drop_unwritten

    gc.freeze()  # later collections skip the objects that the imports created
    gc.enable()
    try:
        node.main(prog_name="tq-broker")
    finally:
        drop_unwritten()  # discards output that can no longer be written


if __name__ == "__main__":
    main()
