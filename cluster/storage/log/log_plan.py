"""Translates a change of the Raft log (`LogBatch`) into LevelDB puts and deletes (`Plan`).

The plan also includes the new `Head`, which is the log's metadata. `LogStore` writes the plan. A
change that would break Raft's rules is a bug in the caller, and is refused here.

Old entries are removed in two stages. They are first "dropped" by raising `Head.first`. Later
batches then delete their records a few at a time, and raise `Head.lowest`.
"""

from collections.abc import Callable

from cluster.storage.log.log_records import Entry, Head, LogBatch, encode_entry, entry_key

# Hundreds of thousands of entries may be dropped at once. Each batch deletes only this many, so
# that no write takes long. The deletions still catch up, because a batch adds one or two entries.
DELETIONS_PER_BATCH = 16
# The limit for a batch that itself drops entries. It is higher, because such batches are the only
# ones that an idle node writes. This many deletions take about a millisecond.
DELETIONS_PER_DROP = 1_024


class Plan:
    """The writes for one batch. `LogStore` adds the record that stores `head`."""

    def __init__(self, head: Head, last_term: int) -> None:
        self.head = head  # the log's metadata after the write
        self.last_term = last_term  # the term of the last entry after the write
        self.size = 0  # the total size of the commands in `puts`
        self.puts: list[tuple[bytes, bytes]] = []
        self.deletes: list[bytes] = []
        # Entries that are not in `puts`, because their commands belong in a file.
        self.large_entries: list[Entry] = []


def plan_batch(
    head: Head,
    last_term: int,
    batch: LogBatch,
    floor: int,
    term_at: Callable[[int], int],
    large_size: int | None = None,
) -> Plan:
    """Returns the plan for `batch`. Raises ValueError if the batch would break the log's order.

    - `head`: the log's current metadata.
    - `last_term`: the term of the log's last entry.
    - `floor`: the number of the oldest batch whose record is kept. It is stored in the new head.
    - `term_at`: reads the term of the entry with a given index.
    - `large_size`: commands of at least this size go into `Plan.large_entries`. None disables that.

    Indexes start at 1. In an empty log, the head's `first`, `last` and `lowest` are all 0.
    """
    plan = Plan(head, last_term)
    first = head.first
    last = head.last
    lowest = head.lowest
    entries = batch.entries
    if batch.rebase is not None:  # replace all entries
        if len(batch.rebase) < 2 or batch.truncate_from is not None:
            raise ValueError("a rebase takes at least two entries and no truncation")
        # In an empty log the range holds only 0, which is not an entry. `if index` skips it.
        plan.deletes.extend(entry_key(index) for index in range(lowest, last + 1) if index)
        first = 0
        last = 0
        lowest = 0
        plan.last_term = 0
        entries = [*batch.rebase, *entries]
    elif batch.truncate_from is not None:
        start = batch.truncate_from
        if start <= head.commit_index or start < first:
            raise ValueError(f"truncating from {start} removes committed entries")
        plan.deletes.extend(entry_key(index) for index in range(start, last + 1))
        last = min(last, start - 1)
        has_entries = last != 0 and last >= first
        plan.last_term = term_at(last) if has_entries else 0
        if last < first:  # the log is now empty, so also delete the dropped entries
            plan.deletes.extend(entry_key(index) for index in range(lowest, first) if index)
            first = 0
            last = 0
            lowest = 0
    for index, term, command in entries:
        is_next = last == 0 or index == last + 1
        if not is_next or index < 1 or term < plan.last_term:
            raise ValueError(
                f"entry {index} of term {term} cannot follow {last} of term {plan.last_term}"
            )
        if not last:
            first = index
            lowest = index
        last = index
        plan.last_term = term
        if large_size is not None and len(command) >= large_size:
            plan.large_entries.append((index, term, command))
        else:
            plan.puts.append((entry_key(index), encode_entry(term, command)))
            plan.size += len(command)
    if batch.drop_below is not None:
        if batch.drop_below > last:
            raise ValueError(f"dropping below {batch.drop_below} would empty the log")
        first = max(first, batch.drop_below)
    # Delete only entries that an earlier batch dropped, which are those below the old `head.first`.
    # Another thread may still be reading the entries that this batch drops.
    deletion_limit = DELETIONS_PER_BATCH if batch.drop_below is None else DELETIONS_PER_DROP
    stop = min(lowest + deletion_limit, head.first, first)
    if stop > lowest:
        plan.deletes.extend(entry_key(index) for index in range(lowest, stop))
        lowest = stop
    term, vote = _term_and_vote(head, batch)
    if plan.last_term > term:
        raise ValueError(f"an entry of term {plan.last_term} in a log of term {term}")
    commit = head.commit_index if batch.commit_index is None else batch.commit_index
    flags = head.flags if batch.flags is None else dict(batch.flags)
    plan.head = Head(head.log_id, floor, first, last, lowest, term, commit, vote, flags)
    return plan


def _term_and_vote(head: Head, batch: LogBatch) -> tuple[int, str | None]:
    """Returns the term and the vote after the batch.

    Raises ValueError if the change could let the node vote twice in one term.
    """
    if batch.term is None:
        if batch.vote is not None:
            raise ValueError("a vote is written together with its term")
        return head.term, head.vote
    if batch.term < head.term:
        raise ValueError(f"term {batch.term} after term {head.term}")
    if batch.term == head.term and head.vote is not None and batch.vote != head.vote:
        raise ValueError(f"vote {batch.vote} after vote {head.vote} in term {head.term}")
    return batch.term, batch.vote
