"""Two definitions of one name never replace each other in silence."""

import ast

import pytest

from taskq import App

LIBRARY = """
import functools

class Job:
    @classmethod
    def handle(cls): return cls.__name__

class Backup(Job): pass
class Cleanup(Job): pass

class Mailer:
    def __init__(self, server): self.server = server
    def send(self): return self.server

def report(tenant=None): return tenant

def of_tenant(name, function):
    return functools.wraps(function)(lambda: function(name))

def register(function): return app.task(function)
"""


@pytest.fixture
def module():
    space = {"app": App(), "__name__": "jobs"}
    exec(LIBRARY, space)
    return space


DIFFERENT = [
    ("Backup.handle", "Cleanup.handle"),
    ("Mailer('eu').send", "Mailer('us').send"),
    ("of_tenant('a', report)", "of_tenant('b', report)"),
    ("report", "functools.wraps(report)(functools.partial(report, 'b'))"),
]


@pytest.mark.parametrize(("first", "second"), DIFFERENT)
@pytest.mark.parametrize("make", ["app.task", "app.workflow", "register"])
def test_another_callable_is_refused_in_a_module(module, make, first, second):
    with pytest.raises(ValueError, match="already exists; pass another name="):
        exec(f"first = {make}({first}); {make}({second})", module)
    assert list(module["app"].tasks.values()) == [module["first"]]


@pytest.mark.parametrize(("first", "second"), DIFFERENT)
def test_a_cell_may_run_again_and_another_cell_gets_a_warning(module, caplog, first, second):
    for _ in range(2):
        exec(f"app.task(unique=lambda: 1)({first})", module)
    assert not caplog.records
    exec(f"app.task({second})", module)
    assert "is defined again, with another function" in caplog.text


def test_a_reload_with_new_code_and_options_is_silent(module, caplog):
    for retries in (1, 2):
        more = f"app.task(max_retries={retries})(Backup.handle); app.on_process_stop(report)"
        exec(LIBRARY + more, module)
    assert not caplog.records
    assert len(module["app"].tasks) == len(module["app"].hooks.on_process_stop) == 1


def test_other_options_get_a_warning_and_both_queues_are_served(module, caplog):
    exec("app.task(queue='fast')(report); app.task(queue='slow')(report)", module)
    assert "jobs.report is defined again, with another queue" in caplog.text
    assert module["app"].worker_queues() == ["slow", "fast"]


def test_two_tasks_of_one_name_get_a_warning(module, caplog):
    exec("@app.task\ndef send(): return 1\n@app.task\ndef send(): return 2", module)
    assert "to keep both" in caplog.text


def test_two_hooks_of_one_name_are_both_kept_also_after_a_reload(module, caplog):
    source = "@app.on_process_stop\ndef _(): return 1\n@app.on_process_stop\ndef _(): return 2"
    for _ in range(2):
        exec(source, module)
        assert [hook() for hook in module["app"].hooks.on_process_stop] == [1, 2]
    assert not caplog.records


def test_the_statements_of_one_cell_are_one_run(module):
    cell = ast.parse("app.task(Backup.handle)\napp.task(Cleanup.handle)")
    first, second = (compile(ast.Module([one], []), "<cell 1>", "exec") for one in cell.body)
    exec(first, module)
    with pytest.raises(ValueError, match="already exists"):
        exec(second, module)


@pytest.mark.parametrize("function", ["lambda: 1", "functools.partial(report, 'a')", "Send()"])
def test_callables_without_a_name_can_be_reloaded(module, caplog, function):
    source = f"{LIBRARY}class Send:\n def __call__(self): pass\napp.task({function}, name='send')"
    for _ in range(2):
        exec(source, module)
    assert not caplog.records


def test_objects_that_are_equal_for_now_are_different(module, caplog):
    exec("app.task(Mailer(None).send); app.task(Mailer(None).send)", module)
    assert "is defined again, with another function" in caplog.text


@pytest.mark.parametrize("function", ["lambda: {}", "functools.partial(report, {})"])
def test_other_callables_without_a_name_are_refused_in_another_cell(module, function):
    exec(f"app.task({function.format(1)}, name='send')", module)
    with pytest.raises(ValueError, match="already exists"):
        exec(f"app.task({function.format(2)}, name='send')", module)


@pytest.mark.parametrize("library", ["", LIBRARY], ids=["imported", "defined again"])
@pytest.mark.parametrize("hook", ["Mailer({}).send", "lambda: {}"])
def test_a_reload_does_not_double_hooks(module, caplog, library, hook):
    source = "".join(f"app.on_process_stop({hook.format(number)})\n" for number in (1, 2))
    for _ in range(3):
        exec(library + source, module)
    assert (len(module["app"].hooks.on_process_stop), caplog.records) == (2, [])


def test_two_cells_may_add_one_method_of_two_objects(module):
    for number in (1, 2):
        exec(f"app.on_process_stop(Mailer({number}).send)", module | {"__name__": "__main__"})
    assert len(module["app"].hooks.on_process_stop) == 2


@pytest.mark.parametrize(
    "decorator", ["transaction()", "functools.cache", "pydantic.validate_call"]
)
def test_a_factory_with_a_decorator_may_run_again(module, decorator):
    exec(
        f"""
import contextlib, pydantic

@contextlib.contextmanager
def transaction(): yield

for _ in range(2): app.task({decorator}(report))
""",
        module,
    )
    assert list(module["app"]._tasks) == ["jobs.report"]


def test_two_files_under_one_module_name_are_no_reload(module, caplog):
    for name in ("backup", "cleanup"):
        source = f"@app.task\ndef run(): return {name!r}"
        source += f"\napp.on_process_stop(Mailer({name!r}).send)"
        exec(compile(source, f"{name}.py", "exec"), module)
    assert "jobs.run is defined again" in caplog.text
    assert len(module["app"].hooks.on_process_stop) == 2
