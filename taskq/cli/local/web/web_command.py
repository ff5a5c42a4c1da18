"""Defines the option `--web`, and determines the web server's arguments, environment and ports."""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from typing import NamedTuple

import click

from taskq.client.network.address import APP_URL_VARIABLE, URL_VARIABLE
from taskq.client.network.credential import KEY_VARIABLE, RELAY_KEY_VARIABLE

# Hosting platforms name the web server's port in this variable.
PORT_VARIABLE = "PORT"
# Matches the port in "--port 8080", "--port=8080" and "0.0.0.0:8080".
_PORT_PATTERN = re.compile(r"[\s=:](\d{1,5})(?!\S)")
_SHELL_OPERATORS = {"&&", "||", "|", ";", "&", "<", ">", ">>"}
_SHELL_ADVICE = "No shell runs the command. If it needs one, write --web \"sh -c '...'\"."


class WebCommand(NamedTuple):
    """The command that runs the web server."""

    arguments: list[str]  # The first is the program.
    # The environment in which `taskq up` was started, without what it adds for its other children.
    environment: Mapping[str, str]

    def ports(self) -> set[int]:
        """Returns the ports that the server may want: that in PORT, and any in its arguments."""
        text = " ".join([*self.arguments, self.environment.get(PORT_VARIABLE, "")])
        return {int(number) for number in _PORT_PATTERN.findall(text)} - {0}

    def names(self, address: int | str) -> bool:
        """Returns whether the command asks for a TCP port, or for the path of a Unix socket."""
        if isinstance(address, int):
            return address in self.ports()
        return any(address in argument for argument in self.arguments)

    def environment_for(self, url: str) -> dict[str, str]:
        """Returns the environment of a server that submits to the broker at `url`."""
        variables = {**self.environment, URL_VARIABLE: url, APP_URL_VARIABLE: url}
        variables.pop(RELAY_KEY_VARIABLE, None)
        # `taskq up` moves a key from the original URL to this variable.
        if KEY_VARIABLE in os.environ:
            variables[KEY_VARIABLE] = os.environ[KEY_VARIABLE]
        return variables


def _refuse_windows() -> None:
    """Raises click.BadParameter on Windows, which has no process groups to end a server with."""
    if sys.platform == "win32":
        raise click.BadParameter("not available on Windows. Use a second terminal for the server.")


def _parse(_: click.Context, __: click.Parameter, text: str | None) -> WebCommand | None:
    """Splits the option's value into words. Raises click.BadParameter if it cannot be run."""
    if text is None:
        return None
    _refuse_windows()
    try:
        arguments = shlex.split(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}.") from None
    if not arguments:
        raise click.BadParameter("the command is empty.")
    for argument in arguments:
        if argument in _SHELL_OPERATORS:
            raise click.BadParameter(f"the command contains {argument}. {_SHELL_ADVICE}")
    program = arguments[0]
    if shutil.which(program) is None:
        advice = _SHELL_ADVICE if "=" in program else "Check PATH, or write its full path."
        raise click.BadParameter(f"there is no executable program {program}. {advice}")
    return WebCommand(arguments, dict(os.environ))


web_option = click.option(
    "--web",
    metavar="COMMAND",
    callback=_parse,
    help='Also run your web server, such as "uvicorn shop:web", and restart it if it dies.',
)
