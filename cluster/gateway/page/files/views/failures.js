// The view of failures, grouped by task name and cause. A group's dead tasks can be retried or
// deleted, and its dead workflows can be cancelled.

import { taskUrl, viewUrl } from "../parts/address.js";
import { ACTIONS, confirmForFilter } from "../parts/bulk.js";
import { DELIVERY_NAME, deliveryRemark } from "../parts/deliveries.js";
import { h, own } from "../parts/dom.js";
import {
  button,
  cell,
  countLink,
  emptyNote,
  failureDetails,
  link,
  noneNote,
  note,
  table,
} from "../parts/pieces.js";
import { refusalNotices, stoppedSection } from "../parts/problems.js";
import {
  atLeast,
  countInWords,
  formatAge,
  formatCount,
  joinPresent,
  pluralize,
  shorten,
  timeElement,
} from "../parts/words.js";

// The node lists at most this many workers and releases for a group.
const NAME_COUNT_MAX = 10;
const QUEUE_COLUMNS = [["Queue"], ["Retrying", "num"], ["Dead", "num"]];

export const failuresView = {
  title: (page) => (page.query.queue ? `Failures in ${own(page.query.queue)}` : "Failures"),
  draw,
};

function draw(page) {
  const { failures, queues } = page.data;
  const { queue } = page.query;
  const counts = queue ? queues[0] : page.head.states;
  const hasQueues = queues.length > 0;
  const groupsSection = h(
    "section",
    { key: "groups", class: hasQueues && "w8" },
    h("h2", {}, "By task and cause", queue && link(viewUrl("failures"), "All queues")),
    failureList(page, failures, failedTaskCount(counts), queue),
  );
  return [
    refusalNotices(page, page.data.refusals),
    stoppedSection(page.data.stopped),
    groupsSection,
    hasQueues && queuesSection(page),
  ];
}

export function failedTaskCount({ dead = 0, retrying = 0 } = {}) {
  return dead + retrying;
}

// Draws the failure groups. They may cover fewer tasks than `failedCount`, which is exact.
export function failureList(page, failures, failedCount, queue = null) {
  const { groups, count: groupCount, seen, complete } = failures;
  if (groups.length === 0) return noGroupsNote(page, failedCount, complete);
  const items = groups.map((group) => groupItem(page, group, complete, queue));
  const taskCount = Math.max(seen, failedCount);
  return [
    h("ul", { class: "rows" }, items),
    groupCount > groups.length &&
      note(
        `These are ${formatCount(groups.length)} of ${atLeast(groupCount, complete)} groups: ` +
          "recent ones first, and then by size.",
      ),
    !complete &&
      note(
        `The groups are made of ${formatCount(seen)} of the ${formatCount(taskCount)} ` +
          "dead and retrying tasks; the others may have other causes.",
      ),
  ];
}

function noGroupsNote(page, failedCount, isComplete) {
  if (!failedCount || isComplete) return noneNote(page, "No dead or retrying tasks.");
  const count = formatCount(failedCount);
  return emptyNote(`${count} dead or retrying. Choose a queue to see their causes.`);
}

function groupItem(page, group, isComplete, queue) {
  const { name, error, message } = group;
  const filter = { queue, name, unnamed: name ? null : "1", error, message };
  const states = ["retrying", "dead"].filter((state) => group[state] > 0);
  const pills = states.map((state) => {
    const text = `${atLeast(group[state], isComplete)} ${state}`;
    return countLink(group[state], { ...filter, state }, text, `pill ${state}`);
  });
  const hasButtons = group.dead > 0 && page.may("act");
  const buttons = [
    group.can_retry ? groupButton(page, "redrive", group, filter) : openLink(group),
    group.can_undo && groupButton(page, "cancel", group, filter),
    groupButton(page, "delete", group, filter),
  ];
  return h(
    "li",
    { key: JSON.stringify([name, error, message]) },
    groupDescription(group, isComplete, page.head.now),
    h("div", { class: "pills" }, pills),
    hasButtons && h("div", { key: "acts", class: "acts" }, buttons),
  );
}

function exampleError(group) {
  return own(group.example || "no error text");
}

function groupDescription(group, isComplete, now) {
  const times = [
    " · began ",
    timeElement(group.first, now),
    !isComplete && " or earlier",
    ` · last ${formatAge(group.last, now)}`,
  ];
  const origins = [nameList("Release", group.releases), nameList("Worker", group.workers)];
  return h(
    "div",
    {},
    h("b", {}, h("a", { href: taskUrl(group.task) }, exampleError(group))),
    failureDetails(group.example_details),
    group.varied && h("small", {}, "The messages differ; this is the latest."),
    h("small", {}, shorten(group.name) || "no name", times),
    group.name === DELIVERY_NAME && deliveryRemark(),
    origins.some(Boolean) && h("small", {}, joinPresent(origins, " · ")),
  );
}

// Returns a text such as "Workers a, b", or "" if there are no names.
function nameList(noun, names) {
  if (names.length === 0) return "";
  const text = `${pluralize(names.length, noun)} ${names.map(own).join(", ")}`;
  return names.length < NAME_COUNT_MAX ? text : `${text}, and maybe others`;
}

// Stands in for a Retry that would change nothing. A task's own view says how to run it again.
function openLink(group) {
  return link(taskUrl(group.task), group.dead > 1 ? "Open the latest" : "Open");
}

function groupButton(page, action, group, filter) {
  const { label } = ACTIONS[action];
  const cause = [exampleError(group), ...group.example_details.map(own)].join(", ");
  const onclick = () => confirmForFilter(page, action, filter, { states: ["dead"] });
  return button({ "aria-label": `${label}: ${cause}`, onclick }, label);
}

function queuesSection(page) {
  const { queues, queue_count: queueCount } = page.data;
  const rows = queues.map(queueRow);
  const unlistedCount = queueCount - queues.length;
  return h(
    "section",
    { key: "queues", class: "w4" },
    h("h2", {}, "By queue"),
    table(QUEUE_COLUMNS, rows),
    unlistedCount > 0 && moreQueuesNote(unlistedCount),
  );
}

function queueRow({ name: queue, retrying, dead }) {
  return h(
    "tr",
    { key: queue },
    h("th", { scope: "row" }, h("a", { href: viewUrl("failures", { queue }) }, shorten(queue, 40))),
    cell("num warn", countLink(retrying, { queue, state: "retrying" })),
    cell("num err", countLink(dead, { queue, state: "dead" })),
  );
}

function moreQueuesNote(count) {
  const allQueuesLink = link(viewUrl("queues", { by: "dead" }), "all queues");
  return note(`${countInWords(count, "more queue")} with failures: `, allQueuesLink, ".");
}
