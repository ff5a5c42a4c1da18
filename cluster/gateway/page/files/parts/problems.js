// Draws the problems that several views lead to: refused submits and stopped workflows.

import { queueUrl, taskUrl, viewUrl } from "./address.js";
import { h, own } from "./dom.js";
import { cell, countLink, link, table } from "./pieces.js";
import { atLeast, capitalize, shorten } from "./words.js";

const STOPPED_COLUMNS = [["Workflow"], ["Stopped", "num"]];

// Draws a notice for each refusal, given as {queue, text}.
export function refusalNotices(page, refusals) {
  return refusals.map(({ queue, text }) =>
    h(
      "p",
      { key: `refusal ${text}`, class: "notice bad" },
      h("b", {}, "Submits are refused."),
      ` ${own(capitalize(text))}. `,
      page.viewName !== "queue" && link(queueUrl(queue), "Open the queue"),
    ),
  );
}

// Draws the workflows that taskq has stopped, with a link to the advice for one of each name.
export function stoppedSection(rows) {
  if (rows.length === 0) return null;
  return h(
    "section",
    { key: "stopped" },
    h("h2", {}, "Stopped workflows"),
    table(STOPPED_COLUMNS, rows.map(stoppedRow)),
  );
}

function stoppedRow({ queue, name, is_dead: isDead, workflows: count, complete, task }) {
  const filter = { queue, name, state: isDead && "dead" };
  const situation = isDead ? "Dead letters" : "Waiting for code that fits the stored steps";
  return h(
    "tr",
    { key: JSON.stringify(filter) },
    h(
      "th",
      { scope: "row" },
      h("a", { href: viewUrl("tasks", filter) }, shorten(name)),
      h("small", {}, `${situation}, in `, shorten(queue, 30), ". ", adviceLink(task)),
    ),
    cell("num warn", countLink(count, filter, atLeast(count, complete))),
  );
}

// Draws the link to the view of a stopped workflow, which has the advice.
export function adviceLink(taskId) {
  return link(taskUrl(taskId), "See why, and how to continue");
}
