"""Records what each run of a workflow has observed and done, and checks that the runs agree."""

import itertools
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from functools import partial
from typing import Any

# A place in the program, and the value that the code has got there.
Line = tuple[str, Any]


@dataclass
class Evidence:
    """Runs are known by their tokens. Once a step or child has had an effect, the trace up to its
    call is *binding*: every later run must begin with the same lines."""

    traces: defaultdict[int, list[Line]] = field(default_factory=partial(defaultdict, list))
    # For each place and run, the length of the trace with that line.
    reached: dict[str, dict[int, int]] = field(default_factory=dict)
    # For each run, how many of its lines are binding.
    binding: dict[int, int] = field(default_factory=dict)
    # The runs whose worker has crashed. They go on in this process, but count no more.
    lost: set[int] = field(default_factory=set)
    effects: Counter[str] = field(default_factory=Counter)
    # The steps whose results the code has got, and those of them that ran again.
    finished: set[str] = field(default_factory=set)
    repeated: list[str] = field(default_factory=list)
    # How many moments have passed at which a fault could strike.
    point_count: int = 0

    def to_json(self) -> list[Any]:
        """Returns the evidence of a play without faults, as data for `json.dumps`."""
        return [[*self.traces.items()], [*self.binding.items()], self.effects, [*self.finished]]

    @classmethod
    def from_json(cls, data: list[Any]) -> Evidence:
        """The inverse of `to_json`."""
        traces, binding, effects, finished = data
        evidence = cls(binding=dict(binding), effects=Counter(effects), finished=set(finished))
        for run, trace in traces:
            for place, value in trace:
                evidence.add_line(run, place, value)
        return evidence

    def add_line(self, run: int, place: str, value: Any) -> bool:
        """Extends the trace of a run. Returns whether no other run has reached this place."""
        self.traces[run].append((place, value))
        self.reached.setdefault(place, {})[run] = len(self.traces[run])
        return len(self.reached[place]) == 1

    def add_effect(self, run: int, name: str) -> None:
        """Records that the step or child, which this run has called, is doing its work."""
        self.effects[name] += 1
        if name in self.finished:
            self.repeated.append(name)
        self.binding[run] = max(self.binding.get(run, 0), self.reached[name].get(run, 0))

    def faults(self) -> dict[str, Any]:
        """Returns an example for each kind of fault.

        twice  a step ran again after the code had got its result
        path   a later run had another outcome, or lacked a call that had had its effect
        order  a later run had the same lines in another order
        """
        found: dict[str, Any] = {"twice": self.repeated} if self.repeated else {}
        for (run, count), later in itertools.product(self.binding.items(), self.traces):
            if later <= run:
                continue
            binding = self.traces[run][:count]
            pairs = zip(binding, self.traces[later], strict=False)
            if differences := self._differences(binding, later):
                found["path"] = run, later, differences
            elif swapped := next((pair for pair in pairs if pair[0] != pair[1]), None):
                found["order"] = run, later, swapped
        return found

    def _differences(self, binding: list[Line], later: int) -> list[Any]:
        values = dict(self.traces[later])
        found: list[Any] = [
            (place, value, values[place])
            for place, value in binding
            if values.get(place, value) != value
        ]
        if later == max(self.traces):  # Other runs may have been cut short.
            found += [place for place, _ in binding if place in self.effects.keys() - values.keys()]
        return found
