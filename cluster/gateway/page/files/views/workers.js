// The view of workers: how busy they are, and which tasks they are running.

import { taskUrl, viewUrl } from "../parts/address.js";
import { actionButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import { cell, cursorPager, emptyPageNote, note, table } from "../parts/pieces.js";
import {
  atLeast,
  dash,
  formatBriefDuration,
  formatCount,
  formatDuration,
  formatSize,
  joinPresent,
  muted,
  shorten,
  shortText,
} from "../parts/words.js";

const COLUMNS = [
  ["Worker"],
  ["Running", "wide"],
  ["Busy", "num"],
  ["Failed", "num wide"],
  ["CPU", "num widest"],
  ["Memory", "num wide"],
  ["Last seen", "num widest"],
  ["Uptime", "num wide"],
];
const RETIRED_NOTE =
  "Retired: a deploy replaces the worker. " +
  "It claims no more tasks, and exits when its running tasks have finished.";
const HIDDEN_WORKERS_NOTE =
  "The workers of other keys are hidden, unless those keys have the same pattern of queues. " +
  "They may also serve your queues.";

export const workersView = {
  title: () => "Workers",
  draw,
};

function draw(page) {
  const { workers, after: nextCursor } = page.data;
  const notices = workers.filter((worker) => worker.deploy_error).map(failedDeployNotice);
  const emptyText = page.isRestricted() ? "Your key sees no workers." : "No workers are connected.";
  const section = h(
    "section",
    { key: "workers" },
    h("h2", {}, "Workers", h("span", {}, formatCount(page.head.workers))),
    workers.length > 0
      ? workerTable(page, workers)
      : emptyPageNote(page, nextCursor, emptyText),
    page.isRestricted() && note(HIDDEN_WORKERS_NOTE),
    workers.some((worker) => worker.retired) && note(RETIRED_NOTE),
    cursorPager(page, nextCursor, (after) => viewUrl("workers", { after })),
  );
  return [notices, section];
}

// Returns the sentences about the work that nobody may do after a worker has stopped.
function stopWarnings(page, worker) {
  const { workers, after: nextCursor } = page.data;
  const others = workers.filter((other) => other !== worker && !other.stopping && !other.retired);
  const knowsOthers =
    !(page.isRestricted() || page.query.after || nextCursor) &&
    others.every(({ queues, queue_count: count }) => count > 0 && count === queues.length);
  const served = new Set(others.flatMap(({ queues }) => queues));
  const unserved = worker.queues.filter((name) => !served.has(name));
  const sentences = [
    worker.deploy_error &&
      "A deploy has failed, so its replacement will probably not start. Fix the deploy first. ",
    knowsOthers && unserved.length > 0 && `No other worker serves ${unserved.join(", ")}. `,
  ];
  return joinPresent(sentences, "");
}

// Draws the notice for a worker that a deploy could not replace.
export function failedDeployNotice(worker) {
  const name = shortText(worker.name, 40) || worker.id;
  const release = worker.release ? `release ${own(worker.release)}` : "the old code";
  return h(
    "div",
    { key: `deploy ${worker.id}`, class: "notice bad deploy" },
    h("p", {}, h("b", {}, "A deploy failed."), ` Worker ${name} still runs ${release}.`),
    h("code", {}, own(worker.deploy_error)),
  );
}

function workerTable(page, workers) {
  const { seen, complete } = page.data;
  const hasButtons = page.may("act");
  const rows = workers.map((worker) => workerRow(page, worker, hasButtons));
  const ending = complete ? "." : `, among ${formatCount(seen)} that were examined.`;
  const failedNote = note("Failed: dead and retrying tasks that the worker ran last", ending);
  return [table([...COLUMNS, hasButtons && [""]], rows), h("div", { class: "wide" }, failedNote)];
}

function workerRow(page, worker, hasButtons) {
  const { now } = page.head;
  return h(
    "tr",
    { key: worker.id },
    workerHeader(page, worker),
    cell("wide", runningTasks(worker, now)),
    cell("num", `${formatCount(worker.leased)} of ${formatCount(worker.concurrency)}`),
    cell("num wide", failedCount(worker, page.data.complete)),
    cell("num widest", worker.cpu === null ? dash() : `${Math.round(worker.cpu)} %`),
    cell("num wide", worker.memory === null ? dash() : formatSize(worker.memory)),
    cell("num widest", `${formatDuration(worker.seen)} ago`),
    cell("num wide", formatBriefDuration(now - worker.since)),
    hasButtons && cell("act", !worker.stopping && stopButton(page, worker)),
  );
}

// Draws the first cell of a row. On a narrow screen, it also has the memory and the tasks.
function workerHeader(page, worker) {
  const details = [
    worker.name && worker.id.slice(0, 12),
    worker.release && `release ${own(worker.release)}`,
    queuesText(worker),
    worker.shutdown_timeout !== null && `stops within ${formatDuration(worker.shutdown_timeout)}`,
  ];
  const failedText = `${atLeast(worker.failed, page.data.complete)} failed`;
  return h(
    "th",
    { scope: "row" },
    shorten(worker.name, 40) || worker.id,
    statusPills(worker),
    h("small", { class: "clamp", title: worker.id }, joinPresent(details, " · ")),
    worker.stopping && h("small", {}, `Its tasks are cut off ${shutdownLimit(worker)}`),
    worker.memory !== null && h("small", { class: "narrow" }, formatSize(worker.memory)),
    worker.failed > 0 && h("small", { class: "narrow warn" }, failedText),
    worker.leased > 0 && h("small", { class: "narrow" }, runningTasks(worker, page.head.now)),
  );
}

function statusPills(worker) {
  const pill = (className, text) => [" ", h("span", { class: `pill ${className}` }, text)];
  return [
    worker.stopping && pill("stopping", "stopping"),
    worker.retired && pill("retired", "retired"),
    worker.deploy_error && pill("dead", "deploy failed"),
  ];
}

function queuesText({ queues, queue_count: queueCount }) {
  const names = queues.join(", ");
  const unlistedCount = queueCount - queues.length;
  return unlistedCount > 0 ? `${names} and ${formatCount(unlistedCount)} more` : names;
}

function failedCount(worker, isComplete) {
  if (worker.failed) return atLeast(worker.failed, isComplete);
  return isComplete ? dash() : muted("none seen");
}

function runningTasks(worker, now) {
  if (!worker.leased) return muted("nothing");
  const items = worker.running.map((task) => runningTaskItem(task, now));
  const unlistedCount = worker.leased - items.length;
  const unlistedText = `${formatCount(unlistedCount)} ${items.length > 0 ? "more" : "in all"}`;
  return h("ul", {}, items, unlistedCount > 0 && h("li", { class: "soft" }, unlistedText));
}

function runningTaskItem(task, now) {
  return h(
    "li",
    { key: task.id },
    h("a", { href: taskUrl(task.id) }, shorten(task.name || task.id, 30)),
    " ",
    muted(`for ${formatBriefDuration(now - task.started)}`),
  );
}

// Says how long a stopped worker waits for its running tasks.
function shutdownLimit({ shutdown_timeout: timeoutMs }) {
  if (timeoutMs === null) return "at its graceful shutdown timeout (1 min by default)";
  return `${formatDuration(timeoutMs)} after the stop`;
}

function stopText(worker) {
  return (
    "It claims no more tasks, and exits when its running tasks have finished. " +
    `Tasks that still run ${shutdownLimit(worker)} are cut off, and return to their queues. ` +
    "A supervisor may start it again."
  );
}

function stopButton(page, worker) {
  const name = own(worker.name) || worker.id;
  return actionButton(page, {
    action: "stop_worker",
    body: { worker_id: worker.id },
    subject: name,
    question: { yes: "Stop", text: stopWarnings(page, worker) + stopText(worker), danger: true },
    success: `${name} is stopping.`,
  });
}
