"""A worker with `--preload` starts fresh processes if a fork would break the app, and says why."""

import subprocess
import sys

import pytest

from tests.integration.app.lab import Lab
from tests.waiting import until

pytestmark = pytest.mark.lengthy

only_on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

APP = """
IMPORTED_BY = os.getpid()
app = taskq.App(queue=os.environ["Q"])

@app.task(name="ping")
def ping():
    return "fresh" if IMPORTED_BY == os.getpid() else "forked"
"""

# An extension with a pool of two threads, which Python does not know.
NATIVE_POOL = """
#define _GNU_SOURCE
#include <pthread.h>
#include <semaphore.h>

static pthread_t threads[2];
static sem_t stopping;

static void *serve(void *unused) {
    while (sem_wait(&stopping)) {}
    return unused;
}

static void stop(void) {
    for (int i = 0; i < 2; i++) sem_post(&stopping);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], 0);
}

void start(void) {
    sem_init(&stopping, 0, 0);
    for (int i = 0; i < 2; i++) pthread_create(&threads[i], 0, serve, 0);
}

void name(const char *first, const char *second) {
    pthread_setname_np(threads[0], first);
    pthread_setname_np(threads[1], second);
}

void handle_forks(void) { pthread_atfork(stop, start, start); }
"""


def warnings_after(lab: Lab, imported_code: str) -> list[str]:
    """Returns the lines about `--preload` that a worker logs if its import runs this code."""
    lab.write(shop=imported_code + APP)
    lab.work("shop:app", "--preload", "--concurrency=2")
    is_forked = lab.result("ping") == "forked"
    until(lambda: "succeeded" in lab.log())
    warnings = [line for line in lab.log().splitlines() if "--preload" in line]
    assert is_forked == (not warnings)
    return warnings


def native_pool(lab: Lab, file_name: str) -> str:
    """Compiles `NATIVE_POOL` to a library, and returns the code that starts its threads."""
    command = ["cc", "-shared", "-fPIC", "-pthread", "-x", "c", "-o", file_name, "-"]
    subprocess.run(command, input=NATIVE_POOL, text=True, cwd=lab.folder, check=True)
    return f"import ctypes\npool = ctypes.CDLL('./{file_name}')\npool.start()\n"


def test_one_warning_names_all_hazards_and_the_remedy(lab: Lab) -> None:
    code = """
import asyncio, logging.handlers, queue, random
from concurrent.futures import ThreadPoolExecutor

logging.handlers.QueueListener(queue.Queue()).start()
downloads = ThreadPoolExecutor(thread_name_prefix="downloads")
downloads.submit(int).result()
index = open("index", "w+b")
LOOP = asyncio.new_event_loop()
CODES = random.Random()
"""
    (warning,) = warnings_after(lab, code)
    assert "WARNING" in warning
    assert "missing: downloads, logging.handlers.QueueListener._monitor." in warning
    assert f"one position: {lab.folder.resolve() / 'index'}." in warning
    assert "might hang: shop.LOOP." in warning
    assert "repeat their numbers: shop.CODES." in warning
    assert "@app.on_process_start" in warning


@only_on_linux
def test_native_threads_are_reported_by_their_name(lab: Lab) -> None:
    code = native_pool(lab, "libtables.so") + "pool.name(b'frames-0', b'frames-1')\n"
    (warning,) = warnings_after(lab, code)
    assert "missing: frames." in warning


@only_on_linux
def test_native_threads_without_a_name_are_reported_by_their_library(lab: Lab) -> None:
    (warning,) = warnings_after(lab, native_pool(lab, "libtables-5f3a.so.1"))
    assert "missing: libtables." in warning


@only_on_linux
@pytest.mark.parametrize(
    ("file_name", "more_code"),
    [
        ("libtables.so", "pool.handle_forks()\n"),
        ("libtables.so", "pool.name(b'jemalloc_bg_thd', b'polars-ooc-clea')\n"),
        ("libarrow.so.2700", ""),
    ],
    ids=["stopped for the fork", "known by name", "known by library"],
)
def test_harmless_native_threads_cause_no_warning(lab: Lab, file_name: str, more_code: str) -> None:
    assert warnings_after(lab, native_pool(lab, file_name) + more_code) == []


def test_libraries_that_handle_a_fork_cause_no_warning(lab: Lab) -> None:
    code = """
import asyncio, random, socket, sqlite3, tempfile
import grpc, sentry_sdk, urllib3
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

server = socket.create_server(("127.0.0.1", 0))
host, port = server.getsockname()
connection = urllib3.connection.HTTPConnection(host, port)
connection.connect()

other_server = socket.create_server((host, 0))
channel = grpc.insecure_channel(f"{host}:{other_server.getsockname()[1]}")
call = channel.unary_unary("/shop/ping")
try:
    call(b"", timeout=0.2, wait_for_ready=True)  # connects, but gets no answer
except grpc.RpcError:
    pass

class Transport(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope): ...

sentry_sdk.init(f"http://key@{host}:{port}/1", transport=Transport, default_integrations=False)
assert sentry_sdk.get_client().monitor.is_healthy()  # starts a thread

provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter()))

database = sqlite3.connect("shop.db")
database.execute("create table orders (id)")
secrets = random.SystemRandom()
tempfile.TemporaryDirectory().cleanup()
journal = open("journal", "a+")
asyncio.run(asyncio.sleep(0))
"""
    assert warnings_after(lab, code) == []
