"""A lookup finds the function that would run a task, also outside the queue of its decorator."""

import pytest

from cluster.server.access.scope import Scope
from taskq import levels
from taskq.errors import ErrorCode
from taskq.machine.catalogue.lookup import HOME_COUNT_MAX
from taskq.machine.machine import Machine
from taskq.messages.catalogue import DeleteFunction, Function, GetFunction
from tests.unit.catalogue.test_deploys import Cluster, release


@pytest.fixture
def cluster():
    return Cluster(levels.LEVEL_FLOOR)


def start_app(cluster, app, home="bank", other_queue="shop", worker=1):
    """Starts an app that has `c` in the queue `home`. The app's name is the definition of `c`."""
    command = release(app, "ab", app=app, queue=other_queue)
    charge = Function(home, "c", "shop", app.encode())
    cluster.start(command._replace(functions=[*command.functions, charge]), worker)


def look_up(cluster, queue, scope=None):
    return cluster.machine.ask(GetFunction(queue, "c"), scope)


def test_a_function_is_found_in_another_queue_of_its_app_even_without_workers(cluster):
    start_app(cluster, "store")
    cluster.stop(1)
    cluster.machine = Machine(cluster.view)

    assert look_up(cluster, "shop") == Function("shop", "c", "shop", b"store")


def test_a_function_is_found_in_a_queue_from_which_its_worker_claims(cluster):
    start_app(cluster, "store")
    assert look_up(cluster, "urgent").code == ErrorCode.NOT_FOUND

    cluster.machine.note_claim(bytes([1]) * 16, ["urgent"])

    assert look_up(cluster, "urgent").definition == b"store"


def test_a_function_is_not_found_in_the_queue_of_other_workers(cluster):
    start_app(cluster, "store")
    cluster.start(release("1", "xy", app="mailer", queue="mails"), worker=2)
    cluster.machine.note_claim(bytes([2]) * 16, ["mails"])

    assert look_up(cluster, "mails").code == ErrorCode.NOT_FOUND


def test_staging_does_not_get_the_function_of_production(cluster):
    start_app(cluster, "store")
    cluster.start(release("2", "ab", app="store", queue="staging"), worker=2)

    assert look_up(cluster, "staging").code == ErrorCode.NOT_FOUND


def test_the_function_of_the_queue_itself_comes_first(cluster):
    start_app(cluster, "store")
    start_app(cluster, "kiosk", home="shop", worker=2)

    assert look_up(cluster, "shop").definition == b"kiosk"


def test_two_apps_that_could_run_the_task_give_no_function_until_one_drops_it(cluster):
    start_app(cluster, "store")
    start_app(cluster, "kiosk", home="cards", worker=2)
    assert look_up(cluster, "shop").code == ErrorCode.NOT_FOUND

    cluster.apply(DeleteFunction("bank", "c"))

    assert look_up(cluster, "shop").definition == b"kiosk"


def test_a_limited_key_does_not_see_a_function_of_another_queue(cluster):
    start_app(cluster, "store")

    assert look_up(cluster, "shop", Scope("shop")).code == ErrorCode.NOT_FOUND
    assert look_up(cluster, "shop", Scope("[sb]*")).definition == b"store"


def test_a_name_in_very_many_queues_is_found_only_there(cluster):
    start_app(cluster, "store")
    for number in range(HOME_COUNT_MAX):
        cluster.start(release("1", "c", app=f"app{number}", queue=f"queue{number}"))

    assert look_up(cluster, "shop").code == ErrorCode.NOT_FOUND
    assert look_up(cluster, "bank").definition == b"store"
