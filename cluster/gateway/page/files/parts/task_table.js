// Tasks that were found, with their tags, arguments and errors.

import { at, queueAt, taskAt } from "./address.js";
import { rowButton } from "./bulk.js";
import { h, own } from "./dom.js";
import { table } from "./pieces.js";
import { ago, argumentText, figure, moment, short, shortName, taskName, taskPill } from "./words.js";

export const tagList = (tags) => tags.length > 0 && h("span", { class: "tags" }, tags.map((tag) => h("a", { key: tag, class: "tag", href: at("tasks", { tag }) }, short(tag, 40))));

const box = (label, checked, onchange, indeterminate = false) => h("label", { class: "box" }, h("input", { type: "checkbox", "aria-label": label, checked, indeterminate, onchange }));

function summary(task, now) {
  return [
    h("a", { class: "name", href: taskAt(task.id) }, shortName(task)), tagList(task.tags),
    task.arguments && h("code", { class: "clamp" }, argumentText(task.arguments)),
    task.arguments_hidden && h("small", {}, "Arguments are hidden"),
    task.why && h("small", { class: "clamp" }, task.why),
    task.error && h("small", { class: `clamp ${{ dead: "bad", retrying: "warn" }[task.state] ?? ""}` }, own(task.error)),
    h("small", { class: "narrow" }, taskPill(task), " ", short(task.queue, 30), ` · ${ago(task.submitted, now)}`),
  ];
}

// `selected` is a Set of ids, or null for a table without selection.
export function taskTable(page, tasks, selected = null) {
  const { now } = page.head;
  const acts = page.may("act") || (page.may("produce") && tasks.some((task) => task.signals?.length));
  const select = (some) => (event) => {
    for (const { id } of some) selected[event.target.checked ? "add" : "delete"](id);
    page.draw();
  };
  const all = selected?.size === tasks.length;
  const columns = [
    selected && [box("Select all tasks on this page", all, select(tasks), !all && selected.size > 0), "pick"],
    ["Task"], ["State", "wide"], ["Queue", "wide"], ["Attempts", "num wide"], ["Submitted", "num wide"], acts && [""],
  ];
  return table(columns, tasks.map((task) => h("tr", { key: task.id, class: selected?.has(task.id) && "selected" },
    selected && h("td", { key: "pick", class: "pick" }, box(`Select ${taskName(task)}`, selected.has(task.id), select([task]))),
    h("th", { scope: "row" }, summary(task, now)),
    h("td", { class: "wide short" }, taskPill(task), task.cancel_requested && h("small", {}, "asked to stop"), task.due > now && h("small", {}, "due ", moment(task.due, now))),
    h("td", { class: "wide queue" }, h("a", { href: queueAt(task.queue) }, short(task.queue, 30))),
    h("td", { class: "num wide" }, figure(task.attempt)),
    h("td", { class: "num wide" }, moment(task.submitted, now)),
    acts && h("td", { class: "act" }, rowButton(page, task)))), "tasks");
}
