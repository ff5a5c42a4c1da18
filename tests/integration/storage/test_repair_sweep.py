"""Whichever file of a single broker is damaged, its repair gives a state that runs."""

import shutil

import pytest

from cluster.storage.offline.examination import StatePlan
from tests.integration.storage.damaged_broker import (
    FILES,
    HARMS,
    Broker,
    delete,
    flip_in_block,
    flip_somewhere,
    harm_a_copy,
    repair_and_judge,
    truncate,
    with_early_pages,
)

SAMPLE_SEED = 15  # its state has pages, workflows, maps, limits, unique keys and output


@pytest.fixture(scope="module", autouse=True)
def early_pages():
    with with_early_pages():
        yield


@pytest.fixture(scope="module")
def broker(early_pages, tmp_path_factory):
    return Broker(tmp_path_factory.mktemp("broker") / "data", SAMPLE_SEED)


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("pattern", "harm", "plan"),
    [
        ("state/000001.volume", delete, StatePlan.SALVAGE),
        ("state/*.ldb", flip_in_block, StatePlan.SALVAGE),
        ("state/*.ldb", truncate, StatePlan.SALVAGE),
        ("state/*.ldb", delete, StatePlan.SALVAGE),
        ("log/*.log", truncate, StatePlan.KEEP),
    ],
)
def test_a_state_runs_after_a_loss(broker, tmp_path, pattern, harm, plan):
    report = repair_and_judge(broker, harm_a_copy(broker, tmp_path / "data", pattern, harm))
    assert report.examination.state.plan is plan
    assert not report.lossless


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("pattern", "harm"),
    [
        ("state/MANIFEST-*", flip_somewhere),
        ("state/MANIFEST-*", truncate),
        ("state/CURRENT", delete),
        ("log/MANIFEST-*", delete),
    ],
)
def test_a_damaged_list_of_files_loses_nothing(broker, tmp_path, pattern, harm):
    report = repair_and_judge(broker, harm_a_copy(broker, tmp_path / "data", pattern, harm))
    assert report.is_repaired
    assert report.lossless


@pytest.mark.thorough
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("unapplied_count", [0, 4])
@pytest.mark.parametrize("seed", range(3, 10))
def test_every_harm_to_every_kind_of_file_is_repaired(tmp_path, seed, unapplied_count):
    broker = Broker(tmp_path / "original", seed, unapplied_count)
    patterns = [pattern for pattern in FILES if any(broker.path.glob(pattern))]
    cases = [(pattern, harm) for pattern in patterns for harm in HARMS]
    cases += [("state/*.ldb", flip_in_block)] * 20
    for number, (pattern, harm) in enumerate(cases):
        copy = harm_a_copy(broker, tmp_path / f"copy{number}", pattern, harm, seed=number)
        repair_and_judge(broker, copy)
        shutil.rmtree(copy)
