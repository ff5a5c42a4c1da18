// Draws a table of tasks, with their ids, tags, arguments, errors and durations.

import { queueUrl, taskUrl, viewUrl } from "./address.js";
import { rowButtons } from "./bulk.js";
import { DELIVERY_QUEUE, deliveryRemark } from "./deliveries.js";
import { h, own } from "./dom.js";
import { cell, failureDetails, note, table } from "./pieces.js";
import { adviceLink } from "./problems.js";
import {
  countOrDash,
  dash,
  formatAge,
  formatArguments,
  formatDuration,
  joinPresent,
  shorten,
  shortTaskName,
  statePill,
  taskName,
  timeElement,
} from "./words.js";

const ERROR_CLASSES = { dead: "bad", retrying: "warn" };
const ARGUMENTS_NOT_KEPT =
  "The arguments of finished tasks are not kept. " +
  "To see them here, give the task the option keep_args=True.";

// Draws the table. `selectedIds` is a Set that its checkboxes change, or null for no checkboxes.
export function taskTable(page, tasks, selectedIds = null) {
  const canSignal = page.may("produce") && tasks.some((task) => task.signals?.length > 0);
  const hasButtons = page.may("act") || canSignal;
  const columns = [
    selectedIds && [selectAllCheckbox(page, tasks, selectedIds), "pick"],
    ["Task"],
    ["State", "wide"],
    ["Queue", "wide"],
    ["Attempts", "num wide"],
    ["Duration", "num wide"],
    ["Submitted", "num wide"],
    hasButtons && [""],
  ];
  const rows = tasks.map((task) => taskRow(page, task, selectedIds, hasButtons));
  return [table(columns, rows, "tasks"), tasks.some(hasLostArguments) && note(ARGUMENTS_NOT_KEPT)];
}

// Draws tags, each as a link to the tasks that have it.
export function tagList(tags) {
  if (tags.length === 0) return null;
  const links = tags.map((tag) =>
    h("a", { key: tag, class: "tag", href: viewUrl("tasks", { tag }) }, shorten(tag, 40)),
  );
  return h("span", { class: "tags" }, links);
}

function taskRow(page, task, selectedIds, hasButtons) {
  const { now } = page.head;
  return h(
    "tr",
    { key: task.id, class: selectedIds?.has(task.id) && "selected" },
    selectedIds && h("td", { key: "pick", class: "pick" }, taskCheckbox(page, task, selectedIds)),
    h("th", { scope: "row" }, taskSummary(task, now)),
    cell(
      "wide short",
      statePill(task),
      task.cancel_requested && h("small", {}, "asked to stop"),
      task.due > now && h("small", {}, "due ", timeElement(task.due, now)),
    ),
    cell("wide queue", h("a", { href: queueUrl(task.queue) }, shorten(task.queue, 30))),
    cell("num wide", countOrDash(task.attempt)),
    cell("num wide", runTime(task) ?? dash()),
    cell("num wide", timeElement(task.submitted, now)),
    hasButtons && cell("act", rowButtons(page, task)),
  );
}

// Draws the first cell of a row. On a narrow screen, its last line replaces the other columns.
function taskSummary(task, now) {
  const duration = runTime(task);
  const times = joinPresent([formatAge(task.submitted, now), duration && `ran ${duration}`], " · ");
  const errorClass = ERROR_CLASSES[task.state] ?? "";
  return [
    h("a", { class: "name", href: taskUrl(task.id) }, shortTaskName(task)),
    tagList(task.tags),
    task.queue === DELIVERY_QUEUE && deliveryRemark(),
    task.name && h("small", { class: "id" }, task.id),
    task.arguments && h("code", { class: "clamp" }, formatArguments(task.arguments)),
    task.arguments_hidden && h("small", {}, "Arguments are hidden"),
    task.why && h("small", { class: "clamp" }, task.why),
    task.error && h("small", { class: `clamp ${errorClass}` }, own(task.error)),
    failureDetails(task.error_details, "clamp"),
    task.stopped && h("small", { class: "warn" }, "taskq has stopped it. ", adviceLink(task.id)),
    h("small", { class: "narrow" }, statePill(task), " ", shorten(task.queue, 30), ` · ${times}`),
  ];
}

// Formats how long the last run took, or had taken when the row was read. Returns null if the task
// is waiting or has never run.
function runTime(task) {
  if (!task.started) return null;
  if (task.state === "leased") return formatDuration(task.as_of - task.started);
  if (["completed", "dead"].includes(task.state)) return formatDuration(task.ended - task.started);
  return null;
}

function hasLostArguments(task) {
  const isFinished = ["completed", "cancelled", "expired"].includes(task.state);
  return isFinished && task.arguments === null && !task.arguments_hidden;
}

function selectAllCheckbox(page, tasks, selectedIds) {
  const areAllSelected = selectedIds.size === tasks.length;
  return checkbox({
    "aria-label": "Select all tasks on this page",
    checked: areAllSelected,
    indeterminate: !areAllSelected && selectedIds.size > 0,
    onchange: (event) => setSelected(page, tasks, selectedIds, event.target.checked),
  });
}

function taskCheckbox(page, task, selectedIds) {
  return checkbox({
    "aria-label": `Select ${taskName(task)}`,
    checked: selectedIds.has(task.id),
    indeterminate: false,
    onchange: (event) => setSelected(page, [task], selectedIds, event.target.checked),
  });
}

function checkbox(properties) {
  return h("label", { class: "box" }, h("input", { type: "checkbox", ...properties }));
}

function setSelected(page, tasks, selectedIds, isSelected) {
  for (const task of tasks) {
    if (isSelected) selectedIds.add(task.id);
    else selectedIds.delete(task.id);
  }
  page.draw();
}
