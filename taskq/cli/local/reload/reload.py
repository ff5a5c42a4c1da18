"""Implements `taskq reload`, which deploys new code under `taskq up` and reports the outcome."""

from pathlib import Path

import click

from taskq.cli.command import DURATION, Command, Failure, json_option
from taskq.cli.local.reload.reload_socket import FAILURE, SUCCESS, request_reload
from taskq.cli.terminal.output import note, print_json, print_text


@click.command("reload", cls=Command)
@click.option(
    "--data",
    type=click.Path(file_okay=False, readable=False, path_type=Path),
    default=Path("data"),
    envvar="TASKQ_PERSISTENCE__DATA_DIR",
    show_default=True,
    show_envvar=True,
    help="Data folder of `taskq up`.",
)
@click.option(
    "--timeout",
    type=DURATION,
    default="60s",
    show_default=True,
    help="How long the new worker, and then the new web server, may take to start.",
)
@json_option
def reload_command(data: Path, timeout: float, as_json: bool) -> None:
    """Make `taskq up` load new code, and wait until its new worker serves.

    If the new worker fails or does not start in time, this command prints the error and exits with
    1, and the old worker keeps serving. Run it as the user of `taskq up`, or as root.

    The server of `taskq up --web` is restarted once the new worker is ready. The site is down
    until the new server accepts connections. If it does not start, this command exits with 1.

    \b
    taskq reload
    taskq reload --data /var/lib/taskq/data --timeout 5m
    """
    message = _wait_for_reload(data, timeout)
    if as_json:
        print_json({"message": message})
    else:
        print_text(message)


def _wait_for_reload(data: Path, timeout_secs: float) -> str:
    """Prints the steps of a reload, and returns the message of its success. Raises Failure."""
    try:
        for event, message in request_reload(data, timeout_secs):
            if event == SUCCESS:
                return message
            if event == FAILURE:
                raise Failure(message)
            note(message)
    except FileNotFoundError, ConnectionRefusedError:
        raise Failure(
            f"No `taskq up` with an app is running in {data.absolute()}. Name its data folder with"
            " --data."
        ) from None
    except PermissionError:
        raise Failure(
            f"You may not reload the app in {data.absolute()}. Run this command as the user of"
            " `taskq up`, or as root."
        ) from None
    except ConnectionError:
        pass  # The connection has ended without an outcome, as below.
    raise Failure("`taskq up` has ended before the reload was complete.")
