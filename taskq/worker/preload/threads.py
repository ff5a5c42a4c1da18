"""Finds the threads that a fork loses, except those of libraries that are known to handle a fork.

A forked process has only the thread that called `fork`. If it hands work to one of the others, it
waits for ever. That includes *native* threads, which an extension starts without Python's
knowledge. They can be listed only on Linux.
"""

import contextlib
import os
import re
import struct
import threading
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from taskq.client.runtime.real_sleep import real_sleep

# The packages whose Python threads start again after a fork, or are needed only in one process.
_SAFE_PACKAGES = {"loguru", "opentelemetry", "pymongo", "sentry_sdk", "taskq", "tqdm"}
# The same for native threads that have a name. Linux shortens names to 15 characters.
_SAFE_NAMES = {"jemalloc_bg_thd", "libuv-worker", "polars-ooc-clea"}
# The same for native threads without a name, by the file that has their code.
_SAFE_LIBRARIES = re.compile(r"/(libarrow|libiomp5|numexpr/)[^/]*$")
# Almost every thread has these libraries on its stack, so they do not tell who started it.
_SYSTEM_LIBRARIES = re.compile(r"/(ld|libc|libc\+\+|libgcc_s|libpthread|libstdc\+\+)[-.][^/]*$")

_PROCESS = Path("/proc/self")
# This much of a waiting thread's stack has the innermost calls of its library.
_STACK_SIZE = 2048
# A stack can be read only while its thread waits. A pool's threads spin briefly after their work,
# so busy threads get this long to come to rest.
_REST_SECS = 1.0
_POLL_SECS = 0.01


class _Code(NamedTuple):
    """The addresses at which the code of a shared library is loaded."""

    addresses: range
    path: str


def native_ids() -> set[int]:
    """Returns the system's ids of this process's threads. The set is empty except on Linux."""
    try:
        return {int(name) for name in os.listdir(_PROCESS / "task")}
    except OSError:
        return set()


def lost_threads(ids_before_fork: set[int]) -> list[str]:
    """Returns the names of the threads that the forked process lacks. Call it in the parent.

    `ids_before_fork` is the result of `native_ids` before the fork. Libraries such as OpenBLAS and
    gRPC stop their threads for a fork, so a native thread counts only if it has outlived the fork.
    """
    own_threads = (threading.current_thread(), threading.main_thread())
    names: set[str | None] = set()
    # The ids of `own_threads`.
    python_ids: set[int | None] = {threading.get_native_id(), os.getpid()}
    for thread in threading.enumerate():
        # A dummy thread stands for a native thread that has called Python code.
        if thread in own_threads or isinstance(thread, threading._DummyThread):
            continue
        python_ids.add(thread.native_id)
        names.add(_python_thread_name(thread))
    names.update(_native_thread_names((ids_before_fork & native_ids()) - python_ids))
    # The threads of a pool differ only in their numbers, and are reported once.
    return sorted({re.sub(r"[-_][-_\d]*$", "", name) for name in names if name})


def _python_thread_name(thread: threading.Thread) -> str | None:
    """Returns a name that tells where a Python thread comes from, or None if it is harmless."""
    code = getattr(thread, "_target", None) or type(thread)
    module = getattr(code, "__module__", None) or ""
    if module.partition(".")[0] in _SAFE_PACKAGES or thread.name.startswith("taskq-"):
        return None
    if thread.name.startswith("Thread-") and hasattr(code, "__qualname__"):
        return f"{module}.{code.__qualname__}"  # the default name says less than the function's
    return thread.name


def _native_thread_names(thread_ids: set[int]) -> list[str | None]:
    loaded_code = _loaded_code() if thread_ids else []
    deadline = time.monotonic() + _REST_SECS
    names = []
    for thread_id in thread_ids:
        folder = _PROCESS / "task" / str(thread_id)
        with contextlib.suppress(OSError):  # the thread has ended meanwhile
            names.append(_native_thread_name(folder, loaded_code, deadline))
    return names


def _native_thread_name(folder: Path, loaded_code: list[_Code], deadline: float) -> str | None:
    """Returns the name of a native thread or its library, or None if it is harmless.

    `folder` is the thread's folder in /proc. Raises OSError if the thread has ended.
    """
    name = _name_in(folder)
    if name in _SAFE_NAMES:
        return None
    library = _library_of(folder, loaded_code, deadline)
    if not folder.exists() or _SAFE_LIBRARIES.search(library):
        return None
    if name != _name_in(_PROCESS):  # a thread inherits the program's name, unless it sets its own
        return name
    file_name = os.path.basename(library)
    return re.split(r"[-.]", file_name)[0].lstrip("_") or "an unnamed native thread"


def _name_in(folder: Path) -> str:
    return (folder / "comm").read_text(errors="replace").strip()


def _library_of(folder: Path, loaded_code: list[_Code], deadline: float) -> str:
    """Returns the path of the library in which a native thread waits, or "" if that is unknown.

    A stack also has leftovers of earlier calls, so it can point to several libraries. The one that
    is running counts first, then a safe one, and then the one that occurs most often.
    """
    try:
        addresses = _stack_addresses(folder, deadline)
    except OSError:  # some sandboxes lack these files
        return ""
    counts: Counter[str] = Counter()
    for code in loaded_code:
        if addresses and addresses[0] in code.addresses:
            return code.path
        counts.update(code.path for address in addresses if address in code.addresses)
    paths = [path for path, _ in counts.most_common()]
    safe_paths = [path for path in paths if _SAFE_LIBRARIES.search(path)]
    return next(iter(safe_paths or paths), "")


def _stack_addresses(folder: Path, deadline: float) -> list[int]:
    """Returns a thread's program counter, and the innermost words of its stack. Raises OSError."""
    while (state := (folder / "syscall").read_text().split()) == ["running"]:
        if time.monotonic() > deadline:
            return []
        real_sleep(_POLL_SECS)
    *_, stack_pointer, program_counter = state  # see proc_pid_syscall(5)
    with (_PROCESS / "mem").open("rb", buffering=0) as memory:
        memory.seek(int(stack_pointer, 16))
        stack = memory.read(_STACK_SIZE)
    words = [word for (word,) in struct.iter_unpack("P", stack)]
    return [int(program_counter, 16), *words]


def _loaded_code() -> list[_Code]:
    """Returns the code of all loaded libraries, except the system's."""
    try:
        mappings = (_PROCESS / "maps").read_text(errors="replace").splitlines()
    except OSError:
        return []
    loaded = []
    for line in mappings:
        span, permissions, *_, path = line.split(maxsplit=5)
        if "x" in permissions and path.startswith("/") and not _SYSTEM_LIBRARIES.search(path):
            start, end = span.split("-")
            loaded.append(_Code(range(int(start, 16), int(end, 16)), path))
    return loaded
