// The view of stopped workflows, and of suspended ones counted by what they wait for.

import { viewUrl } from "../parts/address.js";
import { h } from "../parts/dom.js";
import {
  cell,
  countLink,
  findField,
  link,
  noneNote,
  note,
  numberedPager,
  table,
} from "../parts/pieces.js";
import { stoppedSection } from "../parts/problems.js";
import { capitalize, formatCount, formatWait, shorten } from "../parts/words.js";

const COLUMNS = [["Waiting for"], ["Workflows", "num"]];

export const workflowsView = {
  title: () => "Workflows",
  actions: (page) => findField(page, "workflows", "Filter by signal, name or queue"),
  draw,
};

function draw(page) {
  return [stoppedSection(page.data.stopped), suspendedSection(page)];
}

function suspendedSection(page) {
  const { waits } = page.data;
  const listLink = link(viewUrl("tasks", { state: "suspended" }), "Open as a list");
  return h(
    "section",
    { key: "suspended" },
    h(
      "h2",
      {},
      "Suspended",
      h("span", {}, formatCount(waits.suspended)),
      waits.suspended > 0 && listLink,
    ),
    waitTable(page, waits),
    numberedPager(waits, (number) => viewUrl("workflows", { ...page.query, page: number })),
  );
}

export function waitTable(page, waits) {
  const rows = waits.rows.map(waitRow);
  return [rows.length > 0 && table(COLUMNS, rows), waitTableNote(page, waits)];
}

function waitRow({ workflows: count, ...conditions }) {
  const filter = { state: "suspended", ...conditions };
  const { waits_for: wait, name, queue } = conditions;
  return h(
    "tr",
    { key: JSON.stringify(conditions) },
    h(
      "th",
      { scope: "row" },
      h("a", { href: viewUrl("tasks", filter) }, capitalize(formatWait(wait))),
      h("small", {}, shorten(name, 40), " in ", shorten(queue, 30)),
    ),
    cell("num", countLink(count, filter)),
  );
}

// Explains why the table is empty or incomplete. Returns null if it is neither.
function waitTableNote(page, { rows, complete }) {
  if (complete && rows.length > 0) return null;
  if (complete)
    return noneNote(page, page.query.find ? "No matching workflows." : "No workflow is suspended.");
  return note("Only some of the workflows are counted here.");
}
