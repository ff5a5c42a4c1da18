// Schedules: when they run next, and how their last runs ended.

import { at, queueAt, taskAt } from "../parts/address.js";
import { actButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import { nothing, pager } from "../parts/pieces.js";
import { count, dateText, duration, moment, short, STATES, upper } from "../parts/words.js";

// Outcomes differ by sign as well as by colour.
const SIGNS = { completed: "✓", dead: "✕", retrying: "!", leased: "▸", cancelled: "–", expired: "∅", ready: "…", scheduled: "…" };

function run({ id, due, state }) {
  const text = `${dateText(due)}: ${STATES[state] ?? "no longer kept"}`;
  const named = { title: text, "aria-label": text };
  return state ? h("a", { key: id, class: state, href: taskAt(id), ...named }, SIGNS[state] ?? "·") : h("span", { key: id, role: "img", ...named }, "?");
}

function trouble(one) {
  if (one.paused) return one.note ? `Paused: ${own(one.note)}` : "Paused";
  return [one.late_ms > one.grace_ms && `${duration(one.late_ms)} late.`, upper(one.waits)].filter(Boolean).join(" ");
}

function acts(page, { name: given, paused }) {
  const name = own(given);
  const button = (yes, act, ask, said) => actButton(page, { yes, about: name, ...ask }, act, { name: given }, said);
  return h("div", { class: "acts" },
    button("Run now", "trigger_schedule", { title: `Run ${name} now?`, text: "Its task is submitted once. Its due times do not change." }, ({ made }) => (made ? `${name} has submitted its task.` : `${name} submitted no task: an earlier one has the same unique key.`)),
    paused
      ? button("Resume", "resume_schedule", { text: "It continues from its next due time." }, `${name} is resumed.`)
      : button("Pause", "pause_schedule", { text: "It submits nothing until it is resumed.", fields: [{ name: "note", label: "Note" }] }, `${name} is paused.`));
}

function row(page, one) {
  const { now } = page.head;
  const when = one.cron ? [h("code", {}, one.cron), ` ${one.timezone}`] : `Every ${duration(one.every_ms)}`;
  const left = [[one.skipped, "skipped"], [one.missed, "missed"]].filter(([value]) => value).map(([value, word]) => `, ${count(value)} ${word}`);
  return h("li", { key: one.name },
    h("div", {}, h("b", {}, short(one.name)),
      h("small", {}, when, " · ", short(one.task, 40) || "a task", " in ", h("a", { class: "link", href: queueAt(one.queue) }, short(one.queue, 30))),
      trouble(one) && h("small", { class: "warn" }, trouble(one))),
    h("div", { class: "next" }, h("small", {}, "Next"),
      one.next_wall_ms.length ? one.next_wall_ms.map((due, index) => [index > 0 && " · ", moment(due, now)]) : h("span", { class: "soft" }, "–")),
    h("div", {}, h("small", {}, `${count(one.runs)} ${one.runs === 1 ? "run" : "runs"}`, left, one.runs > one.recent.length && `; the last ${one.recent.length}:`), h("div", { class: "runs" }, one.recent.map(run).reverse())),
    page.may("produce") && acts(page, one));
}

export const schedules = {
  title: () => "Schedules",
  draw(page) {
    const { schedules: found, after } = page.data;
    return h("section", {},
      h("h2", {}, "Schedules", h("span", {}, "times in your time zone, the newest run last")),
      found.length
        ? h("ul", { class: "rows schedules" }, found.map((one) => row(page, one)))
        : nothing(page, after, "No schedules. An app declares them with @app.periodic."),
      pager(page, after, (next) => at("schedules", { after: next })));
  },
};
