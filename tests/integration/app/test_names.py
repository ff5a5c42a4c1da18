"""A task has one name, and a worker finds it, however programs are started."""

import pytest

from tests.integration.app.lab import Lab

SHOP = """
from .prices import VAT
app = taskq.App(queue=os.environ["Q"])

@app.task
def gross(net): return net * VAT

if __name__ == "__main__":
    import sys
    if sys.argv[1:]:
        print(gross.name, gross.submit(10).result(timeout=30))
    else:
        app.worker(concurrency=1).run()
"""
# `python -m` and others beside it, in a package with relative imports.
PACKAGE = {"shop__work": SHOP, "shop__prices": "VAT = 2"}
# A script that starts its worker without asking whether it is `__main__`.
BARE = """
import multiprocessing
app = taskq.App(queue=os.environ["Q"])

def square(n): return n * n

@app.task
def squares(how):
    with multiprocessing.get_context(how).Pool(2) as pool:
        return pool.map(square, [1, 2, 3])

app.worker(concurrency=1, executor=os.environ.get("EXECUTOR", "process")).run()
"""


@pytest.mark.parametrize(
    "worker", [["-m", "shop.work"], ["-P", "-m", "taskq.cli", "worker", "shop.work:app"]], ids=str
)
@pytest.mark.slow
def test_a_module_of_a_package_is_worker_and_producer(lab: Lab, worker: list[str]) -> None:
    lab.write(**PACKAGE)
    lab.start(*worker)
    assert lab.result("shop.work.gross", 5) == 10
    assert lab.result("work.gross", 6) == 12  # as version 0.1 named it
    assert lab.start("-m", "shop.work", "submit").wait(30) == 0
    assert lab.log() == "shop.work.gross 20\n"


@pytest.mark.lengthy
def test_a_script_in_a_package_has_the_name_of_the_module(lab: Lab) -> None:
    lab.write(shop__work=SHOP.replace("from .prices import VAT", "VAT = 2"))
    lab.start("shop/work.py")
    assert lab.result("shop.work.gross", 5) == 10


@pytest.mark.lengthy
@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.parametrize("first", ["", "import mails\n"], ids=["include", "import"])
def test_modules_that_import_the_app_from_a_script_have_its_tasks(
    lab: Lab, executor: str, first: str
) -> None:
    include = "" if first else ', include=["mails"]'
    lab.write(
        site=f"""
app = taskq.App(queue=os.environ["Q"]{include})
{first}
@app.task
def own(): return "own"

if __name__ == "__main__":
    app.worker(concurrency=1, executor={executor!r}).run()
""",
        mails="from site_app import app\n@app.task\ndef send(to): return 'sent to ' + to\n",
    )
    (lab.folder / "site.py").rename(lab.folder / "site_app.py")
    lab.start("site_app.py")
    assert lab.result("mails.send", "ann") == "sent to ann"
    assert lab.result("site_app.own") == "own"


@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.parametrize("name", ["bare", "bare-name"])
@pytest.mark.slow
def test_a_script_without_a_guard_starts_one_worker(lab: Lab, executor: str, name: str) -> None:
    lab.write(bare=BARE)
    (lab.folder / "bare.py").rename(lab.folder / f"{name}.py")
    lab.start(f"{name}.py", EXECUTOR=executor)
    for how in ("spawn", "forkserver", "fork") if executor == "process" else ("spawn",):
        assert lab.result(f"{name}.squares", how) == [1, 4, 9]
    assert lab.log().count("INFO    Worker ") == 1


@pytest.mark.slow
def test_a_worker_of_a_module_that_starts_one_itself(lab: Lab) -> None:
    lab.write(bare=BARE)
    lab.work("bare:app", "--concurrency=1")
    assert lab.result("bare.squares", "spawn") == [1, 4, 9]


@pytest.mark.lengthy
def test_a_script_that_starts_the_worker_of_another_module(lab: Lab) -> None:
    lab.write(
        shop__work=SHOP,
        shop__prices="VAT = 2",
        manage="from shop.work import app\nos.environ['X'] = '1'\napp.worker(concurrency=1).run()",
    )
    lab.start("manage.py")
    assert lab.result("shop.work.gross", 5) == 10


@pytest.mark.slow
def test_the_working_folder_comes_first(lab: Lab) -> None:
    lab.write(
        shop="""
import cluster, queue
app = taskq.App(queue=os.environ["Q"])
@app.task
def whose(): return [cluster.OWNER, hasattr(queue, "SimpleQueue")]
""",
        cluster="OWNER = 'the project'",
        taskq="raise ImportError('this hides the library')",
    )
    lab.work("shop:app")
    assert lab.result("shop.whose") == ["the project", True]
