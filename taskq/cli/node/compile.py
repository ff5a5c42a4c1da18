"""`taskq compile`: builds the C extension for this installation."""

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.terminal.output import note, print_json, print_text
from taskq.compiled.choice import FOLDER, PURE, VARIABLE, wanted_build
from taskq.compiled.installation import compile_in_place, is_compiled
from taskq.compiled.tools import CannotCompile


@click.command("compile", cls=Command)
@json_option
def compile_command(as_json: bool) -> None:
    """Compile this installation, so that its nodes run faster.

    This needs a C compiler and Python's header files. Other build tools are downloaded into a
    temporary folder. Run the command again after each upgrade. It does nothing if the installation
    is already compiled, for example because it came from a compiled wheel.
    """
    changed = not is_compiled()
    if changed:
        note("Compiling taskq. This takes a minute or two ...")
        try:
            compile_in_place()
        except CannotCompile as error:
            raise Failure(f"taskq was not compiled: {error}") from error
    if as_json:
        print_json({"changed": changed, "folder": FOLDER})
    elif changed:
        print_text("Compiled. Restart the nodes of this installation, one at a time.")
    else:
        print_text("This installation is already compiled.")
    if wanted_build() == PURE:
        note(f"{VARIABLE}={PURE} is set here. Processes with this setting still run pure Python.")
