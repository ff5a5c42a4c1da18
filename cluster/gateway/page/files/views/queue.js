// The view of one queue: its counts, its last hours, and its tasks with the reason why each waits.

import { queueUrl, taskUrl, viewUrl } from "../parts/address.js";
import { confirmForFilter } from "../parts/bulk.js";
import { DELIVERY_QUEUE } from "../parts/deliveries.js";
import { h, own } from "../parts/dom.js";
import {
  button,
  cell,
  countLink,
  cursorPager,
  emptyPageNote,
  factList,
  link,
  table,
} from "../parts/pieces.js";
import { refusalNotices, stoppedSection } from "../parts/problems.js";
import {
  countOrDash,
  dash,
  formatAge,
  formatCount,
  shortTaskName,
  STATE_LABELS,
} from "../parts/words.js";
import {
  historyPlots,
  pauseButton,
  queueLag,
  scheduledCount,
  unknownTasksLink,
  unknownTasksText,
  unknownTasksUrl,
} from "./queues.js";

const COLUMNS = [["Task"], ["Attempts", "num"], ["Submitted", "num"]];
const DELIVERY_TEXT = "This queue is internal: each of its tasks delivers one webhook.";
const PURGED_STATES = ["ready", "scheduled", "retrying"];

export const queueView = {
  tab: "queues",
  title: (page) => own(page.query.queue),
  actions: (page) =>
    page.data && [pauseButton(page, page.data.queue), purgeButton(page, page.data.queue)],
  draw,
};

function draw(page) {
  const { queue } = page.data;
  const { state = "ready" } = page.query;
  return [
    queue.name === DELIVERY_QUEUE && h("p", { key: "internal", class: "soft" }, DELIVERY_TEXT),
    refusalNotices(page, page.data.refusals),
    waitingNotice(queue),
    queue.unknown > 0 && unknownTasksNotice(queue),
    stoppedSection(page.data.stopped),
    countsSection(page, queue),
    historyPlots(page),
    tasksSection(page, queue, state),
  ];
}

function purgeButton(page, { name }) {
  if (!page.may("act")) return null;
  const onclick = () => confirmPurge(page, name);
  return button({ key: "purge", class: "danger", "aria-label": `Purge ${name}`, onclick }, "Purge");
}

function confirmPurge(page, queueName) {
  const title = `Purge ${queueName}?`;
  const options = { states: PURGED_STATES, purge: true, title, yes: "Purge" };
  confirmForFilter(page, "cancel", { queue: queueName }, options);
}

// Says why the queue's next task waits, or would have to.
function waitingNotice(queue) {
  let text = "";
  if (queue.waiting > 0) text = queue.text.replace(/^It /, "Its next task ");
  else if (queue.paused) text = `Queue ${queue.name} is paused.`;
  else if (queue.why) text = `${queue.why}.`;
  const level = queue.level === "good" ? "" : queue.level;
  return text && h("p", { key: "why", class: `notice ${level}` }, text);
}

function unknownTasksNotice(queue) {
  return h(
    "p",
    { key: "unknown", class: "notice warn" },
    h("b", {}, `${unknownTasksText(queue)}.`),
    " Unless a deploy adds their code, such tasks end as dead after a few minutes. ",
    link(unknownTasksUrl(queue), "Show the tasks"),
  );
}

function countsByState(queue) {
  return {
    ready: queue.waiting,
    scheduled: queue.scheduled,
    suspended: queue.suspended,
    retrying: queue.retrying,
    leased: queue.running,
    dead: queue.dead,
  };
}

function countsSection(page, queue) {
  const counts = { ...countsByState(queue), scheduled: scheduledCount(queue) };
  const stateCount = (state) => countLink(counts[state], { queue: queue.name, state });
  const lag = queueLag(queue, page.head.now);
  const suspended = queue.suspended > 0 && h("small", {}, stateCount("suspended"), " suspended");
  const facts = [
    ["Behind", [lag.age ?? dash(), lag.since && h("small", {}, lag.since)]],
    ["Waiting", stateCount("ready")],
    ["High priority", countOrDash(queue.high)],
    ["Normal", countOrDash(queue.normal)],
    ["Low", countOrDash(queue.low)],
    ["Running", stateCount("leased")],
    queue.unknown > 0 && ["Unknown", unknownTasksLink(page, queue)],
    ["Scheduled", [stateCount("scheduled"), suspended]],
    ["Retrying", stateCount("retrying")],
    ["Dead", stateCount("dead")],
  ];
  return h("section", { key: "now" }, h("h2", {}, "Now"), factList(facts.filter(Boolean)));
}

function tasksSection(page, queue, state) {
  const { tasks, after: nextCursor } = page.data;
  const rows = tasks.map((task) => taskRow(task, page.head.now));
  const emptyText = `No task of this queue is ${STATE_LABELS[state]}.`;
  return h(
    "section",
    { key: "tasks" },
    h("h2", {}, "Tasks", h("span", {}, "the oldest first"), relatedLinks(queue.name, state)),
    stateTabs(queue, state),
    rows.length > 0 ? table(COLUMNS, rows) : emptyPageNote(page, nextCursor, emptyText),
    cursorPager(page, nextCursor, (after) => queueUrl(queue.name, { state, after })),
  );
}

function relatedLinks(queue, state) {
  return h(
    "span",
    { class: "acts" },
    link(viewUrl("tasks", { queue, state }), "Open as a list"),
    link(viewUrl("names", { queue }), "By name"),
    link(viewUrl("failures", { queue }), "Failures"),
  );
}

function stateTabs(queue, shownState) {
  const hasSuspendedTab = queue.suspended > 0 || shownState === "suspended";
  const states = Object.keys(STATE_LABELS).filter(
    (state) => state !== "suspended" || hasSuspendedTab,
  );
  const tabs = states.map((state) => stateTab(queue, state, state === shownState));
  return h("nav", { class: "tabs", "aria-label": "States" }, tabs);
}

function stateTab(queue, state, isCurrent) {
  const count = countsByState(queue)[state];
  return h(
    "a",
    { href: queueUrl(queue.name, { state }), "aria-current": isCurrent && "true" },
    STATE_LABELS[state],
    state === "scheduled" && queue.unknown_scheduled > 0 && " or unknown",
    count > 0 && ` ${formatCount(count)}`,
  );
}

function taskRow(task, now) {
  const detail = task.why || own(task.error) || task.id;
  const detailClass = task.state === "dead" ? "bad" : "";
  return h(
    "tr",
    { key: task.id },
    h(
      "th",
      { scope: "row" },
      h("a", { href: taskUrl(task.id) }, shortTaskName(task)),
      h("small", { class: `clamp ${detailClass}` }, detail),
    ),
    cell("num", countOrDash(task.attempt)),
    cell("num", formatAge(task.submitted, now)),
  );
}
