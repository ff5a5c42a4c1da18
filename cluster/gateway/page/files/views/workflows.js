// Suspended workflows, counted by what they wait for.

import { at } from "../parts/address.js";
import { h } from "../parts/dom.js";
import { countLink, empty, findField, link, note, numbered, table } from "../parts/pieces.js";
import { count, short, upper, waitText } from "../parts/words.js";

// The feature level that brought these counts.
const LEVEL = 4;

function row(page, { workflows: number, ...fields }) {
  const filter = { state: "suspended", ...fields };
  return h("tr", { key: JSON.stringify(fields) },
    h("th", { scope: "row" }, h("a", { href: at("tasks", filter) }, upper(waitText(fields.waits_for))), h("small", {}, short(fields.name, 40), " in ", short(fields.queue, 30))),
    h("td", { class: "num" }, countLink(page, number, filter)));
}

export function waitTable(page, { rows, complete }) {
  const lack = page.head.feature_level < LEVEL ? `These counts need feature level ${LEVEL}: run “taskq cluster upgrade”.` : "Only some of the workflows are counted here.";
  return [
    rows.length > 0 && table([["Waiting for"], ["Workflows", "num"]], rows.map((one) => row(page, one))),
    complete ? !rows.length && empty(page.asked.find ? "No matching workflows." : "No workflow is suspended.") : note(lack),
  ];
}

export const workflows = {
  title: () => "Workflows",
  acts: (page) => findField(page, "workflows", "Filter by signal, name or queue"),
  draw(page) {
    const { waits } = page.data;
    return h("section", {},
      h("h2", {}, "Suspended", h("span", {}, count(waits.suspended)), waits.suspended > 0 && link(at("tasks", { state: "suspended" }), "Open as a list")),
      waitTable(page, waits), numbered(waits, (number) => at("workflows", { ...page.asked, page: number })));
  },
};
