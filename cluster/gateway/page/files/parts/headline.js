// Summarizes the cluster in one sentence, and records its curves while the page is open.

import { queueUrl, viewUrl } from "./address.js";
import { DELIVERY_QUEUE } from "./deliveries.js";
import { isCutOff } from "./freshness.js";
import { link } from "./pieces.js";
import {
  atLeast,
  capitalize,
  countInWords,
  formatCount,
  formatRate,
  pluralize,
  shorten,
  timeElement,
} from "./words.js";

// Each poll adds a point to the curves, so they hold two hours.
const POINT_COUNT_MAX = 3_600;
// The headline's rate is the mean of the latest points. Their age is limited as well as their
// number, because an idle cluster advances its time less often than the page polls.
const RECENT_POINT_COUNT = 5;
const RECENT_MS = 9_000;

// Adds a point to each curve, from the difference between the page's `head` and a new one.
export function extendCurves({ head: oldHead, curves }, head) {
  if (!oldHead) return;
  const elapsedMs = head.elapsed - oldHead.elapsed;
  if (elapsedMs <= 0) return;
  const { ready = 0, scheduled = 0, retrying = 0, leased = 0 } = head.states;
  addPoint(curves.waiting, head.now, ready + scheduled + retrying);
  addPoint(curves.running, head.now, leased);
  // A key that is restricted to some queues gets no totals.
  const hasTotals = "submitted" in head.totals && "submitted" in oldHead.totals;
  if (!hasTotals) return;
  for (const name of ["submitted", "completed"]) {
    const increase = head.totals[name] - oldHead.totals[name];
    addPoint(curves[name], head.now, Math.max(0, (1000 * increase) / elapsedMs));
  }
}

function addPoint(curve, time, value) {
  curve.push([time, value]);
  if (curve.length > POINT_COUNT_MAX) curve.shift();
}

// Draws the sentence, such as "12 tasks/s, 3 dead, one queue needs attention".
export function headline(page) {
  const { head } = page;
  if (isCutOff(page)) return "The cluster's state is unknown";
  if (head.leader_unknown) return "Leader unknown: this node cannot reach a majority";
  if (!head.leader) return "No leader: tasks are waiting";
  if (head.stale) return `The leader ${head.leader} does not answer`;
  const problems = [
    refusalProblem(head),
    ...deployProblems(head),
    workerProblem(page),
    ...failureProblems(page),
    ...deliveryProblems(head),
    attentionText(head),
  ].filter(Boolean);
  if (problems.length === 0) {
    problems.push(head.needs_complete ? "no problems" : "no problems in the slowest queues");
  }
  return [activityText(page), problems.map((problem) => [", ", problem])];
}

// Draws links to the queues that need attention, to follow the headline.
export function queuesNeedingAttention({ needs, need_count: needCount }) {
  const links = needs.map(({ queue }, index) => [
    index === 0 ? ": " : ", ",
    link(queueUrl(queue), shorten(queue, 30)),
  ]);
  return [links, needCount > needs.length && " and others"];
}

function activityText(page) {
  const rate = completionRate(page);
  const { ready, leased } = page.head.states;
  if (rate >= 0.1) return `${formatRate(rate)} tasks/s`;
  if (leased) return capitalize(`${countInWords(leased, "task")} running`);
  if (ready) return capitalize(`${countInWords(ready, "task")} waiting`);
  return "Idle";
}

// Returns the tasks completed per second. Without recent points, that is the last minute's mean.
function completionRate({ head, curves }) {
  const latestPoints = curves.completed.slice(-RECENT_POINT_COUNT);
  const recentPoints = latestPoints.filter(([time]) => head.now - time < RECENT_MS);
  if (recentPoints.length === 0) return head.completed / 60;
  return recentPoints.reduce((sum, [, rate]) => sum + rate, 0) / recentPoints.length;
}

function failureProblems(page) {
  const { states, failed, failed_minutes: minutes, failed_until: until, now } = page.head;
  const failedStates = ["dead", "retrying"].filter((state) => states[state] > 0);
  if (failedStates.length === 0) {
    const text = `${countInWords(failed, "run")} failed in the ${minutes} min before `;
    return [failed > 0 && [text, timeElement(until, now)]];
  }
  return failedStates.map((state) => {
    const url = viewUrl("tasks", { state });
    return link(url, `${formatCount(states[state])} ${state}`);
  });
}

function deliveryProblems({ deliveries }) {
  const failedStates = ["dead", "retrying"].filter((state) => deliveries[state] > 0);
  return failedStates.map((state) => {
    const count = deliveries[state];
    const url = viewUrl("tasks", { queue: DELIVERY_QUEUE, state });
    return link(url, `${formatCount(count)} ${pluralize(count, "webhook")} ${state}`);
  });
}

function refusalProblem({ refusing: count }) {
  const text = `${countInWords(count, "queue")} ${pluralize(count, "refuses", "refuse")} submits`;
  return count > 0 && link(viewUrl("queues"), text);
}

// Says that workers are missing, even if no task waits yet. A restricted key does not see them all.
function workerProblem(page) {
  const { workers, unserved: count } = page.head;
  if (workers === 0 && !page.isRestricted()) return link(viewUrl("workers"), "no workers");
  const text = `${countInWords(count, "queue")} ${pluralize(count, "has", "have")} no worker`;
  return count > 0 && link(viewUrl("queues"), text);
}

// Returns the signs of a deploy that has gone wrong.
function deployProblems(head) {
  const { failed_deploys: failedCount, unknown, stopped, unknown_complete: isComplete } = head;
  const stoppedText = `${atLeast(stopped, isComplete)} stopped ${pluralize(stopped, "workflow")}`;
  const failedText =
    failedCount > 1 ? `deploy failed on ${formatCount(failedCount)} machines` : "deploy failed";
  return [
    failedCount > 0 && link(viewUrl("workers"), failedText),
    unknown > 0 && `${atLeast(unknown, isComplete)}\u00a0unknown ${pluralize(unknown, "task")}`,
    stopped > 0 && link(viewUrl("workflows"), stoppedText),
  ];
}

function attentionText({ need_count: queueCount, needs_complete: isComplete, level }) {
  const subjects = [];
  if (queueCount > 0) {
    const queues = countInWords(queueCount, "queue");
    subjects.push(isComplete ? queues : `at least ${queues}`);
  }
  if (level !== "good") subjects.push("the cluster");
  if (subjects.length === 0) return null;
  const isPlural = subjects.length > 1 || queueCount > 1;
  return `${subjects.join(" and ")} ${isPlural ? "need" : "needs"} attention`;
}
