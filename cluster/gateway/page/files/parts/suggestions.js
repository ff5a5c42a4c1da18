// Offers other filters if the queue, task name or tag of the current filter does not exist.

import { fetchView } from "./ask.js";
import { h } from "./dom.js";
import { chipLink } from "./pieces.js";
import { changedFilterUrl, currentFilter } from "./task_filter.js";
import { shorten } from "./words.js";

const LABELS = { queue: "Queue", name: "Task name", tag: "Tag" };

// Fetches the suggestions into `page.local.suggestions`, unless that was done before.
export async function loadSuggestions(page) {
  const { local } = page;
  const { queue, name, tag } = currentFilter(page);
  if (local.suggestions || !(queue || name || tag)) return;
  local.suggestions = {};
  try {
    const response = await fetchView("suggestions", { queue, name, tag });
    local.suggestions = response.suggestions;
  } catch {
    local.suggestions = null; // The poll reports the error, and the next reload tries again.
  }
  page.draw();
}

export function suggestionLinks(page) {
  const filter = currentFilter(page);
  const links = Object.entries(page.local.suggestions ?? {}).flatMap(([field, values]) =>
    values.map((value) =>
      chipLink(changedFilterUrl(filter, { [field]: value }), `${LABELS[field]} `, shorten(value)),
    ),
  );
  return links.length > 0 && h("p", { class: "chips" }, "Did you mean:", links);
}
