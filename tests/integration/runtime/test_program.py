"""A whole program with its worker. `.ci/pythons` runs this on every supported Python."""

import pytest

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, dataclasses, time, taskq
app = taskq.App()

@dataclasses.dataclass
class Order:
    count: int

@app.task(queue=QUEUE)
def double(order: Order) -> Order:
    return Order(2 * order.count)

@app.task(queue=QUEUE)
async def echo(text: str) -> str:
    await asyncio.sleep(0)
    return text

@app.task(queue=QUEUE, max_retries=0)
def fail() -> None:
    raise ValueError("out of stock")
"""


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_an_app_and_its_worker(run, tmp_path, executor: str) -> None:
    (tmp_path / "shop.py").write_text(f"QUEUE = {executor!r}\n{SHOP}")
    program = """
        import asyncio, atexit, os, pathlib, subprocess, sys, uvloop, taskq
        os.environ["TASKQ_URL"] = URL
        import shop
        command = [pathlib.Path(sys.executable).with_name("taskq"), "worker", "shop:app"]
        command += [f"--executor={shop.QUEUE}", "--concurrency=1"]
        worker = subprocess.Popen(command, stderr=open("worker.log", "w"))
        try:
            assert shop.double.submit(shop.Order(2)).result(30) == shop.Order(4)
            async def main():
                assert await (await shop.echo.submit_async("hello")).result(30) == "hello"
                async with taskq.AsyncClient() as client:
                    await client.ping()
            asyncio.run(main())
            uvloop.run(main())
            try:
                shop.fail.submit().result(30)
                raise AssertionError
            except taskq.TaskFailed as error:
                assert "out of stock" in str(error)
        finally:
            worker.terminate()
        assert worker.wait(30) == 0
        assert "DeprecationWarning" not in open("worker.log").read()
        atexit.register(shop.app.client.ping)
    """
    run(program)


def test_the_first_call_comes_at_exit(run) -> None:
    run("import atexit, taskq; atexit.register(taskq.Client(URL, timeout=10).ping)")
