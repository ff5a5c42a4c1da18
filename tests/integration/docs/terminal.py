"""Runs an interactive bash on a pseudo-terminal, for testing the documentation's commands."""

import contextlib
import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios
import threading
from collections.abc import Callable, Mapping
from pathlib import Path

WIDTH = 100
HEIGHT = 40
# Bash prints this in place of a prompt. It contains the exit code of the last command.
PROMPT = re.compile("\x01(\\d+)\x02")
ESCAPES = re.compile(r"\x1b(?:\[[0-9;?]*[A-Za-z]|[()][A-Z0-9]|[=>])")
WITHIN_SECS = 40.0
# The shell gets default signal handlers, even if the tests run as a job that ignores Ctrl-C.
SHELL = [
    *("setsid", "--ctty", "env", "--default-signal"),
    *("bash", "--norc", "--noprofile", "--noediting", "-i"),
]


class Terminal:
    """A terminal with a shell.

    - `text`: the output of the last command so far, without escape codes.
    - `code`: the exit code of the last command, or None while it runs.

    A thread reads the output continuously, as a real terminal does. Otherwise the buffer could fill
    up. Ctrl-C would then discard it without waking the blocked writers, which would hang.
    """

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self._master, slave = pty.openpty()
        self._configure(slave)
        self._shell = subprocess.Popen(
            SHELL,
            cwd=folder,
            env={
                **environment,
                "PS1": "",
                "PROMPT_COMMAND": r'printf "\001%d\002" $?',
                "TERM": "xterm",
                "NO_COLOR": "1",
                "VIRTUAL_ENV_DISABLE_PROMPT": "1",
            },
            stdin=slave,
            stdout=slave,
            stderr=slave,
        )
        os.close(slave)
        self._raw = ""
        self.text = ""
        self.code: int | None = None
        self._changed = threading.Condition()
        self._closed = False
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        self.ended()

    @staticmethod
    def _configure(slave: int) -> None:
        """Sets the size of the terminal, and stops it from echoing what is typed."""
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", HEIGHT, WIDTH, 0, 0))
        modes = termios.tcgetattr(slave)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(slave, termios.TCSANOW, modes)

    def type(self, line: str) -> None:
        """Types a command at the prompt, and returns without waiting for it."""
        assert self.code is not None, f"a command is still running. It wrote:\n{self.text}"
        with self._changed:
            self._raw = ""
            self.text = ""
            self.code = None
        os.write(self._master, f"{line}\n".encode())

    def interrupt(self) -> None:
        """Presses Ctrl-C."""
        os.write(self._master, b"\x03")

    def ended(self) -> None:
        """Waits for the prompt. Fails the test if it does not appear in time."""
        self._wait_until(lambda: self.code is not None, "the prompt")

    def shows(self, wanted: re.Pattern[str]) -> re.Match[str]:
        """Waits for matching output, and returns the match. Fails if the command ends first."""

        def has_matched_or_ended() -> bool:
            return self.code is not None or wanted.search(self.text) is not None

        self._wait_until(has_matched_or_ended, wanted.pattern)
        match = wanted.search(self.text)
        assert match is not None, f"not seen: {wanted.pattern}\nbut this:\n{self.text}"
        return match

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        with self._changed:
            seen = self._changed.wait_for(condition, WITHIN_SECS)
        assert seen, f"not seen in {WITHIN_SECS:g} s: {what}\nbut this:\n{self.text}"

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # the shell has ended
            while not self._closed:
                readable, _, _ = select.select([self._master], [], [], 0.05)
                if readable:
                    with self._changed:
                        self._add_output(os.read(self._master, 65_536))
                        self._changed.notify_all()

    def _add_output(self, data: bytes) -> None:
        self._raw += data.decode("utf-8", "replace")
        prompt = PROMPT.search(self._raw)
        if prompt is not None:
            self.code = int(prompt[1])
        written = self._raw if prompt is None else self._raw[: prompt.start()]
        self.text = ESCAPES.sub("", written).replace("\r", "")

    def close(self) -> None:
        """Hangs up, as closing the window does, and waits for the shell."""
        self._closed = True
        self._reader.join()
        os.close(self._master)
        self._shell.wait(20)
