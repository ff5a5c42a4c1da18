"""Queues that wait for one limit are woken in turn, and no more of them than it has room for."""

from cluster.server.waiting.limit_turns import LimitTurns


def test_each_opening_wakes_the_next_queue():
    room, woken = {"api": 1}, []

    def wake(queue):
        woken.append(queue)
        return 0 if queue == "drained" else 1

    turns = LimitTurns(room.__getitem__, wake, {"drained", "a", "b", "c"})
    turns.applied({"api": ["no claims", "drained", "a", "b", "c"]})
    assert woken == ["drained", "a"]
    for again in ("a", "b", "c"):
        room["api"] = 0
        turns.applied({})
        room["api"] = 1
        turns.applied({"api": [again]})
    assert woken == ["drained", "a", "b", "c", "a"]
