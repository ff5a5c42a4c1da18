// Lists the tasks of a filter in the order in which they are retried: oldest first. Of several with
// one unique key that replaces or debounces, only the newest is retried.
//
// taskq/client/features/redrive_order.py has the same rule for the client and the command line.

import { fetchScanPage } from "./ask.js";

// Stands for the unique key of a task with hidden arguments.
const HIDDEN_KEY = "hidden";

// Returns the `ids` to retry, and the number of outdated tasks. Returns null if it is stopped.
export async function listForRedrive(filter, asOf, total, { report, isStopped }) {
  const newestFirst = [];
  // Only the leader can compare hidden keys, so the newest of these tasks must reach it first.
  const withHiddenKeys = [];
  const keys = new Set();
  let outdatedCount = 0;
  let after = null;
  do {
    if (isStopped()) return null;
    report("Listing…", newestFirst.length + withHiddenKeys.length + outdatedCount, total);
    const response = await fetchScanPage("redrive_keys", { ...filter, as_of: asOf, after });
    for (const [id, key] of response.tasks) {
      if (key === HIDDEN_KEY) {
        withHiddenKeys.push(id);
      } else if (keys.has(key)) {
        outdatedCount += 1;
      } else {
        newestFirst.push(id);
        if (key !== null) keys.add(key);
      }
    }
    after = response.after;
  } while (after);
  return { ids: withHiddenKeys.concat(newestFirst.reverse()), outdatedCount };
}
