// Limits, blocks and lanes, each with the tasks that it holds back.

import { actButton } from "./dialog.js";
import { h } from "./dom.js";
import { figure, queueAt } from "./queues.js";
import { count, duration, moment } from "./words.js";

const HOLDING = {
  blocked: "Blocked", lane_full: "Lane concurrency reached", limit_full: "Concurrency limit reached",
  rate_used: "Rate limit reached", limit_closed: "The limit is closed",
  reserved: "A slot is reserved for a task that has waited longer",
};
const NOTE = { name: "note", label: "Note" };
const number = (name, label, value, min = 0, step = 1) => ({ name, label, value, min, step, type: "number", required: true });
const used = (value, most) => (most ? `${count(value)} of ${count(most)}` : figure(value));
const started = (one) => `${used(one.started, one.rate)} in ${duration(one.period_ms)}`;
const until = (one, now) => one.until_wall_ms > 0 && [" until ", moment(one.until_wall_ms, now)];

// Each kind of row: its columns, a name, why its tasks wait, its figures, and its buttons.
const LIMITS = {
  title: "Limits", none: "There are no limits.", columns: [["Started", "wide"], ["Running", ""], ["Waiting", ""]],
  name: (one) => [one.name, one.rate > 0 && h("small", { class: "narrow" }, started(one))],
  why: (one, now) => one.holding && [HOLDING[one.holding] ?? one.holding, until(one, now), one.holding === "limit_closed" && one.note && `: ${one.note}`],
  cells: (one) => [one.rate ? started(one) : figure(0), used(one.running, one.concurrency), figure(one.waiting)],
  acts(page, { name, rate, period_ms: period, concurrency, holding }) {
    const fields = [number("rate", "Starts per period", rate), number("period", "Period in seconds", period / 1000, 0.001, "any"), number("concurrency", "Concurrency", concurrency)];
    const closing = [number("pause", "Duration in seconds", 600, 1), NOTE];
    return [
      actButton(page, { yes: "Change", about: name, text: "0 means unlimited. Running tasks continue.", fields }, "put_limit", { name }, `${name} is changed.`),
      holding === "limit_closed"
        ? actButton(page, { yes: "Open", about: name, text: "Its tasks can start again." }, "close_limit", { name, pause: 0 }, `${name} is open.`)
        : actButton(page, { yes: "Close", about: name, text: "None of its tasks will start during this time.", fields: closing }, "close_limit", { name }, `${name} is closed.`),
    ];
  },
};

const BLOCKS = {
  title: "Blocks", none: "Nothing is blocked.", columns: [["Since", "wide"], ["Waiting", ""]],
  name: ({ name, lane }) => [name, lane && `lane ${lane}`].filter(Boolean).join(" in "),
  why: (one, now) => ["Blocked", until(one, now), one.note && `: ${one.note}`],
  cells: (one, now) => [moment(one.since_wall_ms, now), figure(one.waiting)],
  acts: (page, { name, lane }) => actButton(page, { yes: "Unblock", about: BLOCKS.name({ name, lane }), text: "The tasks keep their positions in the queue." },
    "unblock", { name, lane }, "The block is lifted."),
};

const LANES = {
  title: "Lanes", none: "No task has a lane.", columns: [["Weight", "wide"], ["Running", ""], ["Waiting", ""]],
  name: ({ lane, queue }) => [lane || "No lane", queue && h("span", { class: "soft" }, " in ", h("a", { class: "link", href: queueAt(queue) }, queue))],
  why: (one) => HOLDING[one.holding] ?? one.holding,
  cells: (one) => [count(one.weight), used(one.running, one.concurrency), figure(one.waiting)],
  acts: (page, { lane, weight }) => lane && actButton(page,
    { yes: "Set weight", about: lane, text: "Its share of worker time, in all queues. The default weight is 1.", fields: [number("weight", "Weight", weight, 1)] },
    "weigh_lane", { lane }, `${lane} has its new weight.`),
};

function section(page, kind, found) {
  if (!found) return h("section", {}, h("h2", {}, kind.title), h("p", { class: "empty" }, "Not available to a key that is restricted to some queues."));
  const { now } = page.head;
  const may = page.may("rule");
  const all = `${found.complete ? "" : "the first "}${count(found.count)}`;
  const row = (one) => h("tr", { key: JSON.stringify([one.name, one.lane, one.queue]) },
    h("th", { scope: "row", class: one.waiting > 0 && "warn" }, kind.name(one), h("small", {}, kind.why(one, now))),
    kind.cells(one, now).map((cell, index) => h("td", { class: `num ${kind.columns[index][1]}` }, cell)),
    may && h("td", { class: "act" }, h("div", { class: "acts" }, kind.acts(page, one))));
  return h("section", {},
    h("h2", {}, kind.title, h("span", {}, found.count > found.rows.length ? `the ${found.rows.length} busiest of ${all}` : all)),
    found.rows.length
      ? h("table", { class: "held" },
        h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Name"), kind.columns.map(([text, look]) => h("th", { scope: "col", class: `num ${look}` }, text)),
          may && h("th", { scope: "col" }, h("span", { class: "unseen" }, "Actions")))),
        h("tbody", {}, found.rows.map(row)))
      : h("p", { class: "empty" }, page.asked.find ? "No matches." : kind.none));
}

const BLOCKING = {
  yes: "Block tasks", text: "Tasks that match this name, this lane or both are blocked in all queues. Running tasks continue.",
  fields: [{ name: "name", label: "Task name" }, { name: "lane", label: "Lane" }, { name: "until_at", label: "Until (optional)", type: "datetime-local" }, NOTE],
};

export const limits = {
  title: () => "Limits",
  acts: (page) => [
    h("input", {
      type: "search", "aria-label": "Filter limits, blocks and lanes by name", placeholder: "Filter by name", value: page.asked.find ?? "",
      onchange: (event) => page.go(page.at("limits", { ...page.asked, find: event.target.value.trim() })),
    }),
    page.may("rule") && actButton(page, BLOCKING, "block", {}, "The tasks are blocked."),
  ],
  draw: (page) => [section(page, LIMITS, page.data.limits), section(page, BLOCKS, ["", "*"].includes(page.head.scope) && page.data.blocks), section(page, LANES, page.data.lanes)],
};
