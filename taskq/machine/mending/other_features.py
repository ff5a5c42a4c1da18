"""Recounts maps, and drops the schedules, the catalogue or the output if they are incomplete."""

from collections import Counter

from taskq.machine.catalogue.feature import CATALOGUE
from taskq.machine.live.feature import Feature
from taskq.machine.maps import memory as maps
from taskq.machine.maps.feature import MAPS
from taskq.machine.mending.records import Losses, StoredState, delete_all, tasks_outside_pages
from taskq.machine.mending.survivors import save_head
from taskq.machine.output.feature import OUTPUT
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack
from taskq.machine.schedules.feature import SCHEDULES
from taskq.machine.schedules.memory import SCHEDULE


def recount_other_features(records: StoredState, losses: Losses) -> None:
    """Leaves each of these features with records that pass its tally."""
    if not _is_complete(records, MAPS):
        _recount_maps(records)
        losses.notes.append("keys of maps, which may be missing or have earlier values")
    if not _is_complete(records, SCHEDULES):
        names = [key[1:].decode() for key, _ in records.iterate(SCHEDULE) if key != SCHEDULE]
        delete_all(records, *SCHEDULES.families)
        losses.notes.append(
            f"all schedules, including these: {', '.join(names) or '(no name is readable)'}."
            " Restart the workers that declare schedules, and create the others again"
        )
    if not _is_complete(records, CATALOGUE):
        delete_all(records, *CATALOGUE.families)
        losses.notes.append("the catalogue of functions. Restart the workers to publish it again")
    if not _is_complete(records, OUTPUT):
        _drop_output(records)
        losses.notes.append("the output, progress, values and kept logs of all tasks")


def _is_complete(records: StoredState, feature: Feature) -> bool:
    tally = feature.tally()
    for family in sorted(feature.families):
        for key, record in records.iterate(family):
            tally.take(key, record)
    for task in tasks_outside_pages(records):
        tally.take_task(task)
    return not any(tally.mistakes())


def _drop_output(records: StoredState) -> None:
    delete_all(records, *OUTPUT.families)
    for task in tasks_outside_pages(records):
        if task.has_output:
            task.has_output = False
            save_head(records, task)


def _recount_maps(records: StoredState) -> None:
    delete_all(records, *(family for family in MAPS.families if family != maps.PAIR))
    small_size = 0
    large_size = 0
    counts: Counter[bytes] = Counter()
    sizes: Counter[bytes] = Counter()
    for place, record in records.iterate(maps.PAIR):
        if not record:  # the end marker of a map
            records.put(place, None)
            continue
        pair = maps.StoredPair(*unpack(record))
        size = maps.size_of(place, pair.value)
        if pair.is_large:
            large_size += size
        else:
            small_size += size
        counts[maps.name_in(place)] += 1
        sizes[maps.name_in(place)] += size
        if pair.deadline:
            records.put(pair.due_family + u64(pair.deadline) + u64(pair.version), pack(place, size))
    for name in filter(None, counts):  # receipts belong to no map
        records.put(maps.HEAD + name, pack(counts[name], sizes[name]))
        records.put(maps.PAIR + name + maps.END, b"")
    large_budget = [large_size, 0, 0] if large_size else []  # see `Budget.fields`
    records.put(maps.HEAD, pack(small_size, 0, 0, *large_budget))
