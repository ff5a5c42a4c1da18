// The first view: a summary of the queues, the failures, the workflows and the cluster.

import { viewUrl } from "../parts/address.js";
import { h } from "../parts/dom.js";
import { link, noneNote } from "../parts/pieces.js";
import { refusalNotices, stoppedSection } from "../parts/problems.js";
import { formatCount } from "../parts/words.js";
import { memberList } from "./cluster.js";
import { failedTaskCount, failureList } from "./failures.js";
import { historyPlots, NO_QUEUES, queueTable } from "./queues.js";
import { failedDeployNotice } from "./workers.js";
import { waitTable } from "./workflows.js";

export const overviewView = {
  tab: "",
  title: () => null, // the headline takes the title's place
  draw,
};

function draw(page) {
  const { queues, failures, waits, not_replaced: unreplacedWorkers } = page.data;
  const sidebar = h(
    "div",
    { key: "side", class: "w4 stack" },
    waits.suspended > 0 && workflowsSection(page, waits),
    clusterSection(page.data),
  );
  return [
    unreplacedWorkers.map(failedDeployNotice),
    refusalNotices(page, page.data.refusals),
    queuesSection(page, queues),
    stoppedSection(page.data.stopped),
    failuresSection(page, failures),
    sidebar,
    historyPlots(page),
  ];
}

function queuesSection(page, queues) {
  const total = formatCount(page.head.queues);
  const hasMore = page.head.queues > queues.length;
  const countText = hasMore ? `${queues.length} of ${total}` : total;
  return h(
    "section",
    { key: "queues" },
    h(
      "h2",
      {},
      "Queues",
      h("span", {}, countText),
      hasMore && link(viewUrl("queues"), "All queues"),
    ),
    queues.length > 0 ? queueTable(page, queues) : noneNote(page, NO_QUEUES),
  );
}

function failuresSection(page, failures) {
  const failedCount = failedTaskCount(page.head.states);
  const allFailuresLink = failures.groups.length > 0 && link(viewUrl("failures"), "All failures");
  return h(
    "section",
    { key: "failures", class: "w8" },
    h("h2", {}, "Failures", h("span", {}, "by cause"), allFailuresLink),
    failureList(page, failures, failedCount),
  );
}

function workflowsSection(page, waits) {
  const countText = `${formatCount(waits.suspended)} suspended`;
  return h(
    "section",
    { key: "waits" },
    h("h2", {}, "Workflows", h("span", {}, countText), link(viewUrl("workflows"), "All waits")),
    waitTable(page, waits),
  );
}

function clusterSection({ members, term }) {
  return h(
    "section",
    { key: "cluster" },
    h("h2", {}, "Cluster", h("span", {}, `term ${formatCount(term)}`)),
    memberList(members),
  );
}
