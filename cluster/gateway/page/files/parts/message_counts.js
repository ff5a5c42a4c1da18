// Counts the different error messages of the tasks that an action is about to change.

import { own } from "./dom.js";
import { countInDigits } from "./words.js";

// A dialog lists at most this many messages, and sums up the others.
const LISTED_COUNT_MAX = 10;

export class MessageCounts {
  #counts = new Map();

  // Adds the pairs of a message and its count from one page of a scan.
  add(pairs = []) {
    for (const [message, count] of pairs) {
      this.#counts.set(message, (this.#counts.get(message) ?? 0) + count);
    }
  }

  // Returns a dialog's notes, the most frequent message first. A single message needs none.
  notes() {
    if (this.#counts.size < 2) return [];
    const pairs = [...this.#counts].sort(([, first], [, second]) => second - first);
    const others = pairs.splice(LISTED_COUNT_MAX);
    const notes = pairs.map(([message, count]) => failedWith(count, `“${own(message)}”`));
    const otherTaskCount = others.reduce((sum, [, count]) => sum + count, 0);
    if (others.length === 0) return notes;
    return [...notes, failedWith(otherTaskCount, countInDigits(others.length, "other message"))];
  }
}

function failedWith(taskCount, cause) {
  return `${countInDigits(taskCount, "task")} failed with ${cause}.`;
}
