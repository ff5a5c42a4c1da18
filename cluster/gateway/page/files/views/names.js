// The view of task names, with their counts, failures and run times.

import { viewUrl } from "../parts/address.js";
import { h, own } from "../parts/dom.js";
import { functionDefinition } from "../parts/functions.js";
import {
  cell,
  countLink,
  emptyNote,
  findField,
  link,
  noneNote,
  note,
  numberedPager,
  table,
} from "../parts/pieces.js";
import { refusalNotices } from "../parts/problems.js";
import {
  atLeast,
  countInDigits,
  countInWords,
  countOrDash,
  dash,
  formatCount,
  formatDate,
  formatDuration,
  joinPresent,
  muted,
  pluralize,
  shorten,
} from "../parts/words.js";

// The title, the sort order and the CSS class of each column.
const COLUMNS = [
  ["Name", "name", ""],
  ["Waiting", "ready", "num"],
  ["Scheduled", "scheduled", "num widest"],
  ["Running", "leased", "num wide"],
  ["Retrying", "retrying", "num wide"],
  ["Dead", "dead", "num"],
  ["Completed runs", "completed", "num wide first"],
  ["Failed runs", "failed", "num wide"],
  ["Median", "p50", "num wide"],
  ["95th", "p95", "num wide"],
  ["Longest", "max", "num widest"],
];
const RUNS_NOTE =
  "Runs are counted from when the name first appeared. " +
  "Run times are of completed runs. The median and the 95th percentile are within a quarter, " +
  "or are shown as a range.";

export const namesView = {
  title: (page) => (page.query.queue ? `Task names in ${own(page.query.queue)}` : "Task names"),
  actions: (page) => findField(page, "names", "Filter task names"),
  draw,
};

function draw(page) {
  return [refusalNotices(page, page.data.refusals), namesSection(page)];
}

function namesSection(page) {
  const { names, count, complete, unlisted, counting } = page.data;
  const hasAllNames = complete && !unlisted && !counting;
  const allQueuesLink = page.query.queue && link(changedUrl(page, { queue: "" }), "All queues");
  return h(
    "section",
    { key: "names" },
    h("h2", {}, "Names", h("span", {}, atLeast(count, hasAllNames)), allQueuesLink),
    names.length > 0 ? nameTable(page, names) : noNamesNote(page, hasAllNames),
    counting && note("Tasks from before the upgrade are still being counted."),
    unlisted > 0 && unlistedNote(unlisted),
    names.length > 0 && note(RUNS_NOTE),
    numberedPager(page.data, (number) => changedUrl(page, { page: number })),
  );
}

// Returns the address of this view's first page, with some parameters changed.
function changedUrl(page, changes) {
  const { queue, find, by } = page.query;
  return viewUrl("names", { queue, find, by, ...changes });
}

function noNamesNote(page, hasAllNames) {
  if (!hasAllNames) return emptyNote("None found so far.");
  return noneNote(page, page.query.find ? "No matching names." : "No tasks yet.");
}

function unlistedNote(count) {
  const subject = `At least ${countInWords(count, "task")} ${pluralize(count, "is", "are")}`;
  return note(`${subject} in no row, because there are too many different names.`);
}

function nameTable(page, names) {
  const columns = COLUMNS.map(([title, order, className]) => [
    sortLink(page, title, order),
    className,
  ]);
  const rows = names.map((stats) => nameRow(page, stats));
  return table(columns, rows);
}

// Draws a title that sorts by its column, or returns to the default order if that is the case
// already.
function sortLink(page, title, order) {
  const isCurrent = order === page.query.by;
  const href = changedUrl(page, { by: isCurrent ? "" : order });
  return h("a", { href, "aria-current": isCurrent && "true" }, title);
}

function nameRow(page, stats) {
  const { name } = stats;
  const filter = { queue: page.query.queue, name, unnamed: name ? null : "1" };
  const stateCount = (state) => {
    const text = atLeast(stats[state], !page.data.counting);
    return countLink(stats[state], { ...filter, state }, text);
  };
  const runTime = (range) => (stats.completed_runs ? formatRange(range) : dash());
  const countedSince = stats.since > 0 && `Since ${formatDate(stats.since)}`;
  return h(
    "tr",
    { key: name },
    h(
      "th",
      { scope: "row" },
      h("a", { href: viewUrl("tasks", filter) }, shorten(name) || muted("No name")),
      h("small", { class: "narrow" }, narrowSummary(stats)),
      foldedDefinitions(stats.functions),
    ),
    cell("num", stateCount("ready")),
    cell("num widest", stateCount("scheduled")),
    cell("num wide", stateCount("leased")),
    cell("num wide warn", stateCount("retrying")),
    cell("num err", stateCount("dead")),
    h("td", { class: "num wide first", title: countedSince }, countOrDash(stats.completed_runs)),
    cell(
      "num wide",
      countOrDash(stats.failed_runs),
      stats.failed_runs > 0 && h("small", {}, failureShare(stats)),
    ),
    cell("num wide", runTime(stats.p50_range)),
    cell("num wide", runTime(stats.p95_range)),
    cell("num widest", runTime([stats.max])),
  );
}

// Formats the limits of a run time: "1 s to 2.5 s", or one duration if they are the same.
function formatRange(limits) {
  return [...new Set(limits.map(formatDuration))].join(" to ");
}

// Summarizes the columns that a narrow screen hides.
function narrowSummary(stats) {
  const { failed_runs: failedCount, completed_runs: completedCount } = stats;
  const runCount = failedCount + completedCount;
  const facts = [
    stats.leased > 0 && `${formatCount(stats.leased)} running`,
    stats.scheduled > 0 && `${formatCount(stats.scheduled)} scheduled`,
    stats.retrying > 0 && `${formatCount(stats.retrying)} retrying`,
    failedCount > 0 && `${formatCount(failedCount)} of ${countInDigits(runCount, "run")} failed`,
    completedCount > 0 && `median ${formatRange(stats.p50_range)}`,
  ];
  return joinPresent(facts, " · ");
}

function foldedDefinitions(functions) {
  if (functions.length === 0) return null;
  const title = own(functions[0].summary) || "Arguments and options";
  return h(
    "details",
    { class: "function" },
    h("summary", {}, title),
    functions.map(functionDefinition),
  );
}

// Formats the percentage of runs that failed. It is never rounded to 0 or to 100.
function failureShare({ failed_runs: failedCount, completed_runs: completedCount }) {
  const percent = (100 * failedCount) / (failedCount + completedCount);
  if (percent < 1) return "< 1 %";
  if (percent > 99 && completedCount > 0) return "> 99 %";
  return `${Math.round(percent)} %`;
}
