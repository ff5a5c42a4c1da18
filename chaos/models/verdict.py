"""Lists all models, and decides whether a search has found the expected result.

Each model has a correct rule and several unsafe variants. The correct rule must
have no violation, and must reach all the model's milestones. Each unsafe variant must produce a
violation with a trace.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from chaos.models import (
    append,
    arrivals,
    cluster_time,
    elections,
    flush,
    founding,
    joining,
    late_leader,
    mailbox,
    members,
    nonvoting,
    older_disk,
    reads,
    snapshot,
    succession,
    transfer,
    uncertain,
    until_end,
    wall_time,
)
from chaos.models.explore import Model, Outcome, Progress, explore
from chaos.models.steps import model as steps
from chaos.models.steps import rule as steps_rule

# The widest space of a rule within its own bound has 208,000 states; what a mistake in a model
# could make endless ends here.
STATES_MAX = 240_000


@dataclass(frozen=True)
class Topic:
    """A file: the rules that it models, its variants (the first is the rule) and its model."""

    name: str
    rules: str
    variants: type[StrEnum]
    # The variant, and by how much the bound is widened.
    model: Callable[[Any, int], Model[Any]]

    @property
    def sentences(self) -> list[str]:
        """The paragraphs of the file's docstring: title, rule, state, bound, what must hold."""
        text = sys.modules[self.variants.__module__].__doc__ or ""
        return [" ".join(paragraph.split()) for paragraph in text.split("\n\n")]


TOPICS = (
    Topic("flush", "A2", flush.Variant, flush.Model),
    Topic("append", "A3, A4", append.Variant, append.Model),
    Topic("elections", "A5, A4", elections.Variant, elections.Model),
    Topic("reads", "A6", reads.Variant, reads.Model),
    Topic("arrivals", "A5, A6", arrivals.Variant, arrivals.Model),
    Topic("transfer", "A7", transfer.Variant, transfer.Model),
    Topic("late_leader", "A7, A6", late_leader.Variant, late_leader.Model),
    Topic("succession", "A7, L6", succession.Variant, succession.Model),
    Topic("nonvoting", "A8", nonvoting.Variant, nonvoting.Model),
    Topic("uncertain", "L4, A8, A10", uncertain.Variant, uncertain.Model),
    Topic("founding", "A9", founding.Variant, founding.Model),
    Topic("members", "A10, A4", members.Variant, members.Model),
    Topic("joining", "A10, A8", joining.Variant, joining.Model),
    Topic("older_disk", "A10, A8", older_disk.Variant, older_disk.Model),
    Topic("snapshot", "A11, A12", snapshot.Variant, snapshot.Model),
    Topic("cluster_time", "DESIGN.md, Time", cluster_time.Variant, cluster_time.Model),
    Topic("wall_time", "P5, P8", wall_time.Variant, wall_time.Model),
    Topic("until_end", "Flow control", until_end.Variant, until_end.Model),
    Topic("steps", "Workflows", steps_rule.Variant, steps.Model),
    Topic("mailbox", "W3, W6", mailbox.Variant, mailbox.Model),
)
CASES = [(topic, variant) for topic in TOPICS for variant in topic.variants]


@dataclass(frozen=True)
class Verdict:
    """What a search of one variant found, and `complaint`: why that is not what it must find."""

    topic: Topic
    variant: StrEnum
    outcome: Outcome
    complaint: str | None


def judge(
    topic: Topic,
    variant: StrEnum,
    *,
    states_max: int = STATES_MAX,
    wider: int = 0,
    progress: Callable[[Progress], None] = lambda _: None,
) -> Verdict:
    """Search one variant within its bound, widened by `wider`, up to `states_max` states."""
    model = topic.model(variant, wider)
    outcome = explore(model, states_max=states_max, progress=progress)
    return Verdict(topic, variant, outcome, _complaint(variant, model, outcome))


def _complaint(variant: StrEnum, model: Model[Any], outcome: Outcome) -> str | None:
    if variant.name != "RULE":
        return None if outcome.sentence else "the unsafe variant was not caught"
    if outcome.sentence:
        return f"the rule as worded is broken: {outcome.sentence}"
    if unseen := model.milestones - outcome.deeds:
        return f"nothing was tried: {', '.join(sorted(unseen))} never happened"
    return None
