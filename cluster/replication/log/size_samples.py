"""Estimates the size of a part of the Raft log without reading its entries.

The estimates decide how many old entries are dropped when the log is shortened.
"""

from taskq.limits import MIB

# A *sample* records how many bytes had been appended when the log reached a certain index. One is
# taken whenever the log has grown by this many bytes.
MARK_SIZE = MIB
# The number of size samples that are estimated for the log that exists at startup.
INITIAL_SAMPLE_COUNT = 64


class SizeSamples:
    """Samples the total of appended bytes as the log grows.

    The arguments describe the log that exists at startup.
    """

    def __init__(self, first_index: int, entry_count: int, size: int) -> None:
        self.appended = size  # the log's size at startup, plus all bytes appended since
        # Size samples: (index, value of `appended` at that index). The entries that exist at
        # startup are assumed to be of equal size.
        self._samples: list[tuple[int, int]] = []
        if entry_count:
            for part in range(1, INITIAL_SAMPLE_COUNT + 1):
                sample_index = first_index + (entry_count - 1) * part // INITIAL_SAMPLE_COUNT
                self._samples.append((sample_index, self.appended * part // INITIAL_SAMPLE_COUNT))

    def add(self, index: int, size: int) -> None:
        """Counts a new entry of `size` bytes."""
        self.appended += size
        # `_samples[-1][1]` is the value of `appended` at the newest sample.
        if not self._samples or self.appended - self._samples[-1][1] >= MARK_SIZE:
            self._samples.append((index, self.appended))

    def replace(self, last_index: int, size: int) -> None:
        """Records that the whole log was replaced by entries with a total of `size` bytes."""
        self.appended += size
        self._samples = [(last_index, self.appended)]

    def truncate_from(self, index: int) -> None:
        """Forgets the entry at `index` and all later entries."""
        # `sample[0]` is the sample's log index.
        self._samples = [sample for sample in self._samples if sample[0] < index]

    def drop_below(self, index: int) -> None:
        """Forgets the entries before `index`."""
        # Keep one sample at or before `index`, for `size_from`. So drop the oldest sample only if
        # the second oldest is also at or before `index`.
        while len(self._samples) > 1 and self._samples[1][0] <= index:
            self._samples.pop(0)

    def tail_start(self, size: int, first_index: int) -> int:
        """Returns the index at which the last `size` bytes begin, or else `first_index`."""
        for index, appended in reversed(self._samples):
            if self.appended - appended >= size:
                return index
        return first_index

    def size_from(self, first_index: int) -> int:
        """Returns the approximate bytes in the log, whose oldest entry is at `first_index`."""
        if self._samples:
            oldest_index, appended_then = self._samples[0]
            if oldest_index <= first_index:
                # Subtract the bytes of the entries that have been dropped.
                return self.appended - appended_then
        return self.appended
