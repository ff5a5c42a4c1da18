// The view of all queues, and the parts of it that the overview and the view of one queue share.

import { queueUrl, viewUrl } from "../parts/address.js";
import { DELIVERY_QUEUE, deliveryRemark } from "../parts/deliveries.js";
import { actionButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import {
  cell,
  countLink,
  findField,
  noneNote,
  note,
  numberedPager,
  pausedTabs,
  table,
} from "../parts/pieces.js";
import { legend, plot, sparkline } from "../parts/plot.js";
import {
  atLeast,
  countInDigits,
  countOrDash,
  dash,
  formatCount,
  formatDuration,
  formatRate,
  joinPresent,
  joinWords,
  shorten,
  shortText,
  timeElement,
} from "../parts/words.js";

export const NO_QUEUES = "No queues yet. A queue is created by its first task.";
// The number of queues that a node records in each minute.
const RECORDED_QUEUE_COUNT = 200;
const UNRECORDED_NOTE =
  "A queue is recorded only in the minutes in which it is among the " +
  `${RECORDED_QUEUE_COUNT} busiest, so rates and failed runs are at least as shown.`;
// The number of recorded minutes that count as a full hour. The latest one may not be over yet.
const FULL_HOUR_MINUTES = 59;
// The plots use the node's history once it has this many points, and until then the page's curves.
const HISTORY_POINT_COUNT_MIN = 5;
const CURVE_POINT_COUNT_MIN = 3;
// A longer distance between two points of the page's curves is a gap. A hidden tab polls more
// often.
const CURVE_GAP_MS = 45_000;
// The field that holds each series whose label is not its name.
const SERIES_FIELDS = { "not yet running": "waiting", "oldest ready task": "oldest_secs" };
const LAG_CLASSES = { bad: "err", warn: "warn" };

// The title, the sort order (if it has one) and the CSS class of each column.
const COLUMNS = [
  ["Name", "name", ""],
  ["Behind", "behind", "num wide"],
  ["Waiting", "waiting", "num"],
  ["Scheduled", "later", "num wide"],
  ["Running", "running", "num wide"],
  ["Tasks/s", "", "num wide"],
  ["Last hour", "", "widest"],
  ["Failed/h", "", "num widest"],
  ["Retrying", "retrying", "num wide"],
  ["Dead", "dead", "num"],
];

export const queuesView = {
  title: () => "Queues",
  actions: (page) => findField(page, "queues", "Filter queues by name"),
  draw,
};

function draw(page) {
  const { queues, count, paused_count: pausedCount } = page.data;
  const { find = "", by = "", paused = "" } = page.query;
  const noun = paused ? "Paused queues" : "Queues";
  const title = find ? `${noun} matching “${own(find)}”` : noun;
  const sortUrl = (order) => viewUrl("queues", { find, paused, by: order === by ? "" : order });
  return h(
    "section",
    {},
    h("h2", {}, h("b", {}, title), h("span", {}, formatCount(count))),
    page.head.queues > 0 && pausedTabs(page, "queues", formatCount(pausedCount)),
    queues.length > 0 ? queueTable(page, queues, sortUrl) : noneNote(page, noQueuesText(page)),
    numberedPager(page.data, (number) => viewUrl("queues", { find, paused, by, page: number })),
  );
}

function noQueuesText(page) {
  const { find, paused } = page.query;
  if (find) return "No matching queues.";
  return paused ? "No queue is paused." : NO_QUEUES;
}

// Draws a table of queues. With `sortUrl(order)`, the titles of its columns are links that sort it.
export function queueTable(page, queues, sortUrl = null) {
  const columns = COLUMNS.map(([title, order, className]) => {
    if (!sortUrl || !order) return [title, className];
    const isCurrent = page.query.by === order;
    const sortLink = h("a", { href: sortUrl(order), "aria-current": isCurrent && "true" }, title);
    return [sortLink, className];
  });
  const rows = queues.map((queue) => queueRow(page, queue));
  return [
    table([...columns, page.may("act") && [""]], rows),
    recordingNote(page, queues[0].completed.length),
  ];
}

// Says why the rates in the table may be incomplete. Returns nothing to draw if they are complete.
function recordingNote(page, minuteCount) {
  const shortHistory =
    `Rates and failed runs cover the ${countInDigits(minuteCount, "minute")} ` +
    "recorded in the last hour.";
  const sentences = [
    minuteCount === 0 && "Rates and failed runs appear after the first whole minute.",
    minuteCount > 0 && minuteCount < FULL_HOUR_MINUTES && shortHistory,
    mayHaveUnrecordedQueues(page) && UNRECORDED_NOTE,
  ];
  const text = joinPresent(sentences, " ");
  return text && h("div", { class: "wide" }, note(text));
}

function mayHaveUnrecordedQueues(page) {
  // A restricted key cannot tell how many other queues there are.
  return page.head.queues > RECORDED_QUEUE_COUNT || page.isRestricted();
}

function queueRow(page, queue) {
  const lag = queueLag(queue, page.head.now);
  const lagClass = LAG_CLASSES[queue.level] ?? "";
  const stateCount = (count, state) => countLink(count, { queue: queue.name, state });
  return h(
    "tr",
    { key: queue.name },
    queueHeader(page, queue, lag),
    cell(`num wide ${lagClass}`, lag.age ?? dash(), lag.since && h("small", {}, lag.since)),
    cell("num", waitingCounts(page, queue), priorityCounts(queue)),
    cell(
      "num wide",
      stateCount(scheduledCount(queue), "scheduled"),
      queue.suspended > 0 && h("small", {}, `${formatCount(queue.suspended)}\u00a0suspended`),
    ),
    cell("num wide", stateCount(queue.running, "leased")),
    cell("num wide", ratePerSecond(queue.completed.at(-1))),
    cell("widest", queue.completed.some(Boolean) && sparkline(queue.completed)),
    cell("num widest", countOrDash(queue.failed)),
    cell("num wide warn", stateCount(queue.retrying, "retrying")),
    cell("num err", stateCount(queue.dead, "dead")),
    page.may("act") && cell("act", pauseButton(page, queue)),
  );
}

// Draws the first cell of a row: the queue's name and its problems.
function queueHeader(page, queue, lag) {
  return h(
    "th",
    { scope: "row", class: queue.level },
    h("a", { href: queueUrl(queue.name) }, shorten(queue.name, 50)),
    queue.name === DELIVERY_QUEUE && deliveryRemark(),
    refusalLines(page, queue),
    queue.why && h("small", {}, queue.why),
    queue.stopped > 0 && h("small", {}, countInDigits(queue.stopped, "stopped workflow")),
    queue.unknown > 0 && h("small", {}, unknownTasksText(queue)),
    lag.age &&
      h(
        "small",
        { class: "narrow" },
        h("b", {}, `${lag.age} behind`),
        lag.since && [", ", lag.since],
      ),
    queue.retrying > 0 &&
      h("small", { class: "narrow warn" }, `${formatCount(queue.retrying)} retrying`),
  );
}

// Says that a queue refuses submits. The overview has the reasons in notices of their own.
function refusalLines(page, { refusals }) {
  if (page.viewName === "overview") return refusals.length > 0 && h("small", {}, "Refuses submits");
  return refusals.map((text) => h("small", {}, `Submits are refused: ${own(text)}`));
}

// Draws the number of waiting tasks: those that are ready, and those that no worker knows.
function waitingCounts(page, queue) {
  const ready = countLink(queue.waiting, { queue: queue.name, state: "ready" });
  if (!queue.unknown) return ready;
  const unknown = unknownTasksLink(page, queue, " unknown");
  return queue.waiting ? [ready, h("small", {}, unknown)] : unknown;
}

// Draws "7 high, 40 low", unless all waiting tasks have the normal priority.
function priorityCounts(queue) {
  if (!queue.high && !queue.low) return null;
  const priorities = ["high", "normal", "low"].filter((priority) => queue[priority] > 0);
  const counts = priorities.map((priority) => `${formatCount(queue[priority])}\u00a0${priority}`);
  return h("small", {}, counts.join(", "));
}

function ratePerSecond(countPerMinute) {
  if (!countPerMinute) return dash();
  const rate = countPerMinute / 60;
  return rate < 0.1 ? "< 0.1" : formatRate(rate);
}

// Draws the button that pauses or resumes a queue. Both have the same key, so the focus stays on
// it.
export function pauseButton(page, { name, paused }) {
  if (!page.may("act")) return null;
  const common = { key: "pause", body: { queue: name }, subject: name };
  if (paused) {
    return actionButton(page, {
      ...common,
      action: "resume",
      question: { yes: "Resume", text: "Workers will receive its tasks again." },
      success: `${name} is resumed.`,
    });
  }
  const text = "Workers will not receive its tasks until it is resumed. Running tasks continue.";
  return actionButton(page, {
    ...common,
    action: "pause",
    question: { yes: "Pause", text },
    success: `${name} is paused.`,
  });
}

// Describes how long a queue's oldest task has been ready. `age` is null below a second, and
// `since` is null below a minute.
export function queueLag({ behind: lagMs }, now) {
  const wholeSecondsMs = lagMs - (lagMs % 1000);
  return {
    age: lagMs >= 1000 ? formatDuration(wholeSecondsMs) : null,
    since: lagMs >= 60_000 ? ["since ", timeElement(now - lagMs, now)] : null,
  };
}

// Returns a text such as "No worker knows shop.gift and shop.wrap".
export function unknownTasksText({ unknown_names: names, unknown_name_count: nameCount }) {
  const labels = names.map((name) => (name ? shortText(name, 50) : "tasks without a name"));
  if (nameCount > names.length) labels.push(`${formatCount(nameCount - names.length)} more`);
  return `No worker knows ${joinWords(labels, "and")}`;
}

// Draws the number of a queue's tasks that no worker knows, as a link to them.
export function unknownTasksLink(page, queue, suffix = "") {
  const text = atLeast(queue.unknown, page.head.unknown_complete) + suffix;
  return h("a", { class: "count unknown", href: unknownTasksUrl(queue) }, text);
}

// Returns the address of a queue's unknown tasks. They change their state, so it selects by name.
export function unknownTasksUrl({ name: queue, unknown_names: names }) {
  if (names.length > 1) return viewUrl("names", { queue });
  return viewUrl("tasks", { queue, name: names[0], unnamed: names[0] ? null : "1" });
}

// Returns the number of scheduled tasks, without those that no worker knows. The cluster stores
// these as scheduled too, but they are waiting for a worker.
export function scheduledCount(queue) {
  return Math.max(0, queue.scheduled - queue.unknown_scheduled);
}

// Draws the plots of the last hours. If the cluster is too young to have a history, the overview
// plots what happened while the page was open.
export function historyPlots(page) {
  const stepMs = page.data.past.step;
  const isSingleQueue = page.viewName === "queue";
  const hasCurves = !isSingleQueue && page.curves.waiting.length >= CURVE_POINT_COUNT_MIN;
  if (!hasHistory(page) && !hasCurves) return [];
  const plots = [
    plotSection(page, "Tasks per second", ["submitted", "completed"], { factor: 1000 / stepMs }),
    plotSection(page, "Tasks", ["not yet running", "running"]),
  ];
  if (!isSingleQueue) return plots;
  const formatValue = (secs) => formatDuration(1000 * secs);
  return [
    ...plots,
    plotSection(page, "Behind", ["oldest ready task"], { formatValue }),
    plotSection(page, "Failed runs per minute", ["failed"], { factor: 60_000 / stepMs }),
  ];
}

function hasHistory(page) {
  return page.data.past.times.length >= HISTORY_POINT_COUNT_MIN;
}

// Draws the plot of the series with these labels. `factor` converts the history's values to its
// unit.
function plotSection(page, title, labels, { factor = 1, formatValue } = {}) {
  const allSeries = labels.map((label) => ({
    name: label,
    points: seriesPoints(page, SERIES_FIELDS[label] ?? label, factor),
  }));
  if (allSeries[0].points.length === 0) return null;
  const showsSomeQueues = page.viewName === "queue" || page.isRestricted();
  const isLowerBound = hasHistory(page) && showsSomeQueues && mayHaveUnrecordedQueues(page);
  const gapMs = hasHistory(page) ? 1.5 * page.data.past.step : CURVE_GAP_MS;
  return h(
    "section",
    { key: title, class: "w6" },
    h(
      "h2",
      {},
      title,
      isLowerBound && h("span", { title: UNRECORDED_NOTE }, "at least"),
      legend(labels),
    ),
    plot(title, allSeries, { now: page.head.now, gapMs, formatValue }),
  );
}

function seriesPoints(page, field, factor) {
  if (!hasHistory(page)) return page.curves[field];
  const { past } = page.data;
  return past.times.map((time, index) => [time, past[field][index] * factor]);
}
