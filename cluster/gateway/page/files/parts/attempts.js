// Draws the history of a task: its submission, its attempts with their logs, and how it ended.

import { h, own } from "./dom.js";
import { failureDetails, foldedText, note, preformatted } from "./pieces.js";
import {
  barWidth,
  capitalize,
  countInDigits,
  ENDED_STATES,
  formatCount,
  formatDuration,
  formatOutput,
  muted,
  STATE_LABELS,
  timeElement,
} from "./words.js";

// The CSS class and the description of each outcome of an attempt.
const OUTCOMES = {
  running: { className: "running", text: "has been running" },
  completed: { className: "completed", text: "completed" },
  cancelled: { className: "cancelled", text: "was cancelled" },
  failed: { className: "failed", text: "failed" },
  timeout: { className: "failed", text: "timed out" },
  lease_expired: { className: "lost", text: "lost its lease" },
  worker_dead: { className: "lost", text: "lost its worker" },
  unknown_task: {
    className: "failed",
    text: "was refused by a worker that does not know the task",
  },
  released: { className: "lost", text: "was released by its worker" },
};
// An error of one line and at most this length is shown in full, so it needs no traceback.
const SHORT_ERROR_LENGTH = 200;

// Draws the waits and the runs of a task as one horizontal bar.
export function attemptBar(task, now) {
  const segment = (className, ms) => h("i", { class: className, grow: barWidth(ms) });
  const segments = [];
  let waitingSince = task.submitted;
  for (const attempt of task.attempts) {
    const ended = attempt.ended || now;
    segments.push(segment("", attempt.started - waitingSince));
    segments.push(segment(`run ${outcomeOf(attempt).className}`, ended - attempt.started));
    waitingSince = ended;
  }
  const lastWaitMs = (task.ended || now) - waitingSince;
  if (lastWaitMs > 0 || segments.length === 0) segments.push(segment("", lastWaitMs));
  return h("div", { class: "life", "aria-hidden": "true" }, segments);
}

// Draws the history as a list.
export function attemptList(task, now) {
  const items = [
    historyItem("submitted", timeOrNow(task.submitted, now), "", "Submitted"),
    task.attempts.map((attempt) => attemptItem(task, attempt, now)),
    currentStateItem(task, now),
  ];
  return [
    h("ol", { class: "story" }, items),
    missingAttemptsNote(task),
    task.log && restOfLog(task),
  ];
}

function outcomeOf({ outcome }) {
  return OUTCOMES[outcome] ?? { className: "other", text: outcome };
}

function historyItem(key, time, className, ...content) {
  return h("li", { key, class: className }, muted(time), h("i", {}), h("div", {}, content));
}

function timeOrNow(ms, now) {
  return ms ? timeElement(ms, now) : "now";
}

function attemptItem(task, attempt, now) {
  const { className, text } = outcomeOf(attempt);
  const duration = formatDuration((attempt.ended || now) - attempt.started);
  const { error } = attempt;
  const hasTraceback = error.trim().includes("\n") || error.length > SHORT_ERROR_LENGTH;
  const log = task.log?.attempts[attempt.number];
  const isLatest = attempt === task.attempts.at(-1);
  const isLastError = attempt === task.attempts.findLast((other) => other.error);
  return historyItem(
    attempt.number,
    timeOrNow(attempt.started, now),
    className,
    `Attempt ${attempt.number} ${text} ${attempt.ended ? "after" : "for"} ${duration}`,
    error && h("small", { class: "bad clamp" }, own(attempt.line)),
    failureDetails(attempt.line_details),
    hasTraceback && (attempt.was_stopped ? stack(error, isLastError) : traceback(error)),
    workerLine(task, attempt),
    log && foldedLog(log, "Log", isLatest),
  );
}

function traceback(error) {
  return foldedText("error", "Traceback", error);
}

// Draws where a run was when it was stopped. That is all that a user can learn about a hang.
function stack(error, isOpen) {
  const summary = h("summary", {}, "Stack where it was stopped");
  return h("details", { key: "stack", open: isOpen }, summary, preformatted(error));
}

function workerLine(task, attempt) {
  const currentWorkerName = attempt.outcome === "running" ? task.worker_name : "";
  const name = own(attempt.worker_name || currentWorkerName) || attempt.worker.slice(0, 12);
  if (!name) return null;
  const release = attempt.release && `, release ${own(attempt.release)}`;
  return h("small", { title: attempt.worker }, `Worker ${name}`, release);
}

// Draws the last item of the list. A running task has none, because its attempt is the last.
function currentStateItem(task, now) {
  const { state } = task;
  if (state === "leased") return null;
  if (ENDED_STATES.includes(state)) {
    return historyItem("end", timeOrNow(task.ended, now), state, capitalize(state));
  }
  const label = task.suspended ? "Suspended" : capitalize(STATE_LABELS[state]);
  const due = task.due > now && [", due at ", timeElement(task.due, now)];
  return historyItem("end", "now", state, label, due);
}

function missingAttemptsNote(task) {
  const shownCount = task.attempts.length;
  if (task.attempt <= shownCount) return null;
  return note(
    `${formatCount(shownCount)} of ${formatCount(task.attempt)} attempts are shown. ` +
      "Only the latest are kept, and none that a worker released.",
  );
}

// Draws the lines of the log that belong to no listed attempt, and says what is missing from it.
function restOfLog({ log, attempts }) {
  const hasAttempts = attempts.length > 0;
  const title = hasAttempts ? "Log of the other runs" : "Log";
  return [
    log.others && foldedLog(log.others, title, !hasAttempts),
    log.dropped > 0 && droppedLinesNote(log.dropped),
    log.hidden && note("The log is hidden, as the arguments are."),
  ];
}

function droppedLinesNote(count) {
  if (count === 1) return note("The oldest line of the log is no longer kept.");
  return note(`The ${formatCount(count)} oldest lines of the log are no longer kept.`);
}

function foldedLog(log, title, isOpen) {
  return h(
    "details",
    { key: "log", open: isOpen },
    h("summary", {}, `${title}, ${countInDigits(log.count, "line")}`),
    h("pre", { class: "log", tabindex: 0 }, formatOutput(log.text)),
  );
}
