// Limits, blocks and lanes, each with the tasks that it holds back.

import { queueAt } from "../parts/address.js";
import { actButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import { empty, findField, table } from "../parts/pieces.js";
import { count, duration, figure, least, moment, short, zone } from "../parts/words.js";

const HOLDING = {
  blocked: "Blocked", lane_full: "Lane concurrency reached", limit_full: "Concurrency limit reached",
  rate_used: "Rate limit reached", lane_rate_used: "Lane rate reached", limit_closed: "The limit is closed",
  reserved: "A slot is reserved for a task that has waited longer", steps_full: "No room for new workflows",
};
const NOTE = { name: "note", label: "Note" };
const number = (name, label, value, min = 0, step = 1) => ({ name, label, value, min, step, type: "number", required: true });
const used = (value, most) => (most ? `${count(value)} of ${count(most)}` : figure(value));
const started = (one) => `${used(one.started, one.rate)} in ${duration(one.period_ms)}`;
const until = (one, now) => one.until_wall_ms > 0 && [" until ", moment(one.until_wall_ms, now)];

// Each kind of row: its columns, a name, why its tasks wait, its figures, and its buttons.
const LIMITS = {
  title: "Limits", none: "There are no limits.", columns: [["Started", "wide"], ["Running", ""], ["Waiting", ""]],
  name: (one) => [short(one.name), one.rate > 0 && h("small", { class: "narrow" }, started(one))],
  why: (one, now) => one.holding && [HOLDING[one.holding] ?? one.holding, until(one, now), one.holding === "limit_closed" && one.note && `: ${own(one.note)}`],
  cells: (one) => [one.rate ? started(one) : figure(0), used(one.running, one.concurrency), figure(one.waiting)],
  acts(page, { name, rate, period_ms: period, concurrency, holding }) {
    const fields = [number("rate", "Starts per period", rate), number("period", "Period in seconds", period / 1000, 0.001, "any"), number("concurrency", "Concurrency", concurrency)];
    const closing = [number("pause", "Duration in seconds", 600, 1), NOTE];
    return [
      actButton(page, { yes: "Change", about: own(name), text: "0 means unlimited. Running tasks continue.", fields }, "put_limit", { name }, `${own(name)} is changed.`),
      holding === "limit_closed"
        ? actButton(page, { yes: "Open", about: own(name), text: "Its tasks can start again." }, "close_limit", { name, pause: 0 }, `${own(name)} is open.`)
        : actButton(page, { yes: "Close", about: own(name), text: "None of its tasks will start during this time.", fields: closing }, "close_limit", { name }, `${own(name)} is closed.`),
    ];
  },
};

const BLOCKS = {
  title: "Blocks", none: "Nothing is blocked.", columns: [["Since", "wide"], ["Waiting", ""]],
  name: ({ name, lane }, text = (one) => short(one, 40)) => [text(name), name && lane && " in ", lane && "lane ", text(lane)],
  why: (one, now) => ["Blocked", until(one, now), one.note && `: ${own(one.note)}`],
  // A task without terms counts for the block of its name only once a claim has reached it.
  cells: (one, now) => [moment(one.since_wall_ms, now), one.lane ? figure(one.waiting) : one.waiting ? least(one.waiting, false) : h("span", { class: "soft" }, "none seen")],
  acts: (page, { name, lane }) => actButton(page, { yes: "Unblock", about: BLOCKS.name({ name, lane }, own).filter(Boolean).join(""), text: "The tasks keep their positions in the queue." },
    "unblock", { name, lane }, "The block is lifted."),
};

const LANES = {
  title: "Lanes", none: "No task has a lane.", columns: [["Weight", "wide"], ["Started", "wide"], ["Running", ""], ["Waiting", ""]],
  name: (one) => [short(one.lane, 40) || "No lane", one.queue && h("span", { class: "soft" }, " in ", h("a", { class: "link", href: queueAt(one.queue) }, short(one.queue, 30))),
    one.rate > 0 && h("small", { class: "narrow" }, started(one))],
  why: (one) => HOLDING[one.holding] ?? one.holding,
  cells: (one) => [count(one.weight), one.rate ? started(one) : figure(0), used(one.running, one.concurrency), figure(one.waiting)],
  acts: (page, { lane, weight }) => lane && actButton(page,
    { yes: "Set weight", about: own(lane), text: "Its share of worker time, in all queues. The default weight is 1.", fields: [number("weight", "Weight", weight, 1)] },
    "weigh_lane", { lane }, `${own(lane)} has its new weight.`),
};

function section(page, kind, found) {
  if (!found) return h("section", {}, h("h2", {}, kind.title), empty("Not available to a key that is restricted to some queues."));
  const { now } = page.head;
  const may = page.may("rule");
  const all = least(found.count, found.complete);
  const among = found.complete ? "" : ` among the first ${count(found.seen)}`;
  const row = (one) => h("tr", { key: JSON.stringify([one.name, one.lane, one.queue]) },
    h("th", { scope: "row", class: one.waiting > 0 && "warn" }, kind.name(one), h("small", {}, kind.why(one, now))),
    kind.cells(one, now).map((cell, index) => h("td", { class: `num ${kind.columns[index][1]}` }, cell)),
    may && h("td", { class: "act" }, h("div", { class: "acts" }, kind.acts(page, one))));
  return h("section", {},
    h("h2", {}, kind.title, h("span", {}, found.count > found.rows.length ? `the ${found.rows.length} busiest of ${found.complete ? all : `those${among}; ${all} in all`}` : all)),
    found.rows.length
      ? table([["Name"], ...kind.columns.map(([text, look]) => [text, `num ${look}`]), may && [""]], found.rows.map(row), "held")
      : empty(page.asked.find || !found.complete ? `No matches${among}.` : kind.none));
}

const BLOCKING = {
  yes: "Block tasks", text: "Tasks that match this name, this lane or both are blocked in all queues. Running tasks continue.",
  fields: [{ name: "name", label: "Task name" }, { name: "lane", label: "Lane" }, { name: "until_at", label: `Until (optional, ${zone()})`, type: "datetime-local" }, NOTE],
};

export const limits = {
  title: () => "Limits",
  acts: (page) => [
    findField(page, "limits", "Filter limits, blocks and lanes by name"),
    page.head && page.may("rule") && actButton(page, BLOCKING, "block", {}, "The tasks are blocked."),
  ],
  draw: (page) => [section(page, LIMITS, page.data.limits), section(page, BLOCKS, !page.restricted() && page.data.blocks), section(page, LANES, page.data.lanes)],
};
