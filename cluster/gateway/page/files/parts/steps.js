// Draws the steps of a workflow on a timeline.

import { taskUrl } from "./address.js";
import { h, own } from "./dom.js";
import { cell, emptyNote, foldedText, link, note, numberedPager, table } from "./pieces.js";
import { stepRedriveButton } from "./step_actions.js";
import {
  barWidth,
  countInDigits,
  ENDED_STATES,
  formatCount,
  formatDuration,
  formatSize,
  labelStates,
  shorten,
  stateLabel,
  stepClass,
  timeElement,
} from "./words.js";

// The names of these rows already say what kind they are.
const SELF_DESCRIBING_KINDS = ["undo", "commit", "rollback", "cancel"];
// These rows do no work themselves, so their bars are thin.
const WAITING_KINDS = ["sleep", "wait", "first", "ask", "commit", "rollback"];
const KINDS_WITH_TIMEOUT = ["wait", "ask"];
const ANSWER_LABELS = { answered: "Answer: ", invalid: "Not read: " };

export function stepTimeline(page, task, workflow) {
  const { rows, pages } = workflow;
  const hasEnded = ENDED_STATES.includes(task.state);
  const end = hasEnded ? task.ended : workflow.as_of;
  // The node reads the steps of a long workflow less often than the rest of the task.
  const isCached = !hasEnded && workflow.as_of < page.data.now;
  const totals = [
    formatDuration(end - task.submitted),
    countInDigits(workflow.step_count, "step"),
    formatSize(workflow.size),
  ];
  return h(
    "section",
    { key: "steps" },
    h(
      "h2",
      {},
      "Timeline",
      h("span", {}, totals.join(", ")),
      isCached && h("span", {}, "As of ", timeElement(workflow.as_of, page.data.now)),
      pages.page && link(taskUrl(task.id), "Summary"),
    ),
    rows.length > 0 ? stepTable(page, task, rows, end) : emptyNote("No step has been stored yet."),
    workflow.hidden && note("The values are hidden: only workers can read them."),
    pages.page && numberedPager(pages, (number) => taskUrl(task.id, { page: number })),
  );
}

// Maps times to horizontal positions. The distance between two neighbouring times grows with the
// logarithm of their difference. Steps that have not ended are drawn up to the time `end`.
class TimeAxis {
  #positions = new Map();
  #length = 0;
  #end;

  constructor(rows, end) {
    this.#end = end;
    const begunRows = rows.filter((row) => row.began);
    const times = new Set(begunRows.flatMap((row) => [row.began, this.endOf(row)]));
    const sortedTimes = [...times].sort((first, second) => first - second);
    for (const [index, time] of sortedTimes.entries()) {
      if (index > 0) this.#length += barWidth(time - sortedTimes[index - 1]);
      this.#positions.set(time, this.#length);
    }
  }

  endOf(row) {
    return row.ended || this.#end;
  }

  // Draws the bar of a row, between two spacers.
  bar(row) {
    const left = this.#positions.get(row.began);
    const right = Math.max(left, this.#positions.get(this.endOf(row)));
    return h(
      "div",
      { class: "span", "aria-hidden": "true" },
      h("i", { grow: left }),
      h("i", { class: `bar ${stepClass(row.state)} ${barShape(row)}`, grow: right - left }),
      h("i", { grow: this.#length - right }),
    );
  }
}

function barShape(row) {
  if (row.is_moment) return "dot";
  return WAITING_KINDS.includes(row.kind) ? "thin" : "";
}

function stepTable(page, task, rows, end) {
  const isRedrivable =
    task.state === "dead" || (task.state === "cancelled" && task.terms.keep_args);
  const hasButtons = page.may("act") && isRedrivable;
  const axis = new TimeAxis(rows, end);
  const columns = [
    ["Step"],
    ["State", "state"],
    ["Time, not to scale", "wide"],
    ["Began", "num wide"],
    ["Took", "num wide"],
    hasButtons && ["", "wide"],
  ];
  const columnCount = columns.filter(Boolean).length;
  const tableRows = rows.map((row) => {
    if (row.left_out) return omittedStepsRow(task, row, columnCount);
    return stepRow(page, task, row, axis, hasButtons);
  });
  return table(columns, tableRows, "steps");
}

// Draws the row that stands for steps that the summary leaves out, with a link to them.
function omittedStepsRow(task, row, columnCount) {
  const content = [
    link(taskUrl(task.id, { page: row.page }), `${formatCount(row.left_out)} more`),
    `: ${labelStates(row.text)}`,
  ];
  return h(
    "tr",
    { key: row.key, class: row.depth && "part" },
    h("td", { colspan: columnCount, class: "soft" }, content),
  );
}

function stepRow(page, task, row, axis, hasButtons) {
  const { now } = page.data;
  const hasBegun = row.began > 0;
  const pill = h("span", { class: `pill ${stepClass(row.state)}` }, stateLabel(row.state));
  const bar = hasBegun && axis.bar(row);
  const duration = hasBegun && !row.is_moment && formatDuration(axis.endOf(row) - row.began);
  const redriveButton = hasButtons && row.is_step && stepRedriveButton(page, task, row);
  return h(
    "tr",
    { key: row.key, class: row.depth && "part" },
    h(
      "th",
      { scope: "row" },
      stepSummary(row, now),
      h("div", { class: "narrow" }, bar, redriveButton),
    ),
    cell("state", pill, h("small", { class: "narrow" }, duration)),
    cell("wide axis", bar),
    cell("num wide soft", timeElement(row.began, now)),
    cell("num wide", duration),
    hasButtons && cell("act wide", redriveButton),
  );
}

// Draws the name, the kind and the outcome of a step.
function stepSummary(row, now) {
  const name = shorten(row.name);
  const answerLabel = ANSWER_LABELS[row.state] ?? "No answer: ";
  return [
    row.child ? link(taskUrl(row.child), name) : name,
    " ",
    kindLabel(row),
    statusLine(row, now),
    row.state === "retrying" && row.due > now && nextAttemptLine(row, now),
    row.answer && h("small", { key: "answer", class: "clamp" }, answerLabel, own(row.answer)),
    row.value && foldedText("value", "Value", row.value),
    row.error && foldedText("error", "Traceback", row.error),
  ];
}

function kindLabel(row) {
  if (SELF_DESCRIBING_KINDS.includes(row.kind)) return null;
  const showsTaskName = row.task && row.task !== row.name;
  return h(
    "span",
    { class: "soft kind" },
    row.kind,
    showsTaskName && [" ", shorten(row.task, 40)],
    row.attempts > 1 && `, ${formatCount(row.attempts)} attempts`,
  );
}

function nextAttemptLine(row, now) {
  return h("small", { key: "next" }, "next attempt at ", timeElement(row.due, now));
}

// Draws the line below a step's name: when it is due, why it waits, or how it ended.
function statusLine(row, now) {
  if (row.due && row.state === "waiting") {
    const label = KINDS_WITH_TIMEOUT.includes(row.kind) ? "times out at " : "until ";
    return h("small", {}, label, timeElement(row.due, now));
  }
  if (row.why) return h("small", { class: `clamp ${row.level}` }, row.why);
  const isGather = row.kind === "gather";
  const text = isGather ? labelStates(row.text) : own(row.text);
  const isError = !isGather && stepClass(row.state) === "dead";
  return text && h("small", { class: `clamp ${isError ? "bad" : ""}` }, text);
}
