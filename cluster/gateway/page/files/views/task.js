// The view of one task: its state, output, attempts, arguments, result and options.
// A workflow also has a graph and a timeline of its steps.

import { queueUrl, taskUrl, viewUrl } from "../parts/address.js";
import { attemptBar, attemptList } from "../parts/attempts.js";
import { DELIVERY_QUEUE } from "../parts/deliveries.js";
import { h, own } from "../parts/dom.js";
import { functionDefinition } from "../parts/functions.js";
import { graphSection } from "../parts/graph.js";
import { Output, outputSection } from "../parts/output.js";
import { emptyNote, factList, failureDetails, link, preformatted } from "../parts/pieces.js";
import { NEW_KEYS_WARNING, redriveChoices } from "../parts/step_actions.js";
import { stepTimeline } from "../parts/steps.js";
import { taskButtons, undoNames } from "../parts/task_actions.js";
import { tagList } from "../parts/task_table.js";
import {
  capitalize,
  ENDED_STATES,
  formatArguments,
  formatCount,
  formatDuration,
  formatSize,
  pluralize,
  reasonAfterState,
  shorten,
  statePill,
  taskName,
} from "../parts/words.js";

// The colour of the summary in each state that has its own.
const LEVELS_BY_STATE = { dead: "bad", retrying: "warn", completed: "good" };
const DELIVERY_TEXT = "This task is internal: taskq has submitted it to deliver a webhook.";
// Matches taskq's own headers, except those with context variables or the run of a schedule.
const INTERNAL_HEADER = /^taskq-(?!carry-|schedule$|due$)/;

export const taskView = {
  tab: "tasks",
  title: (page) => (page.data ? taskName(page.data.task) : own(page.query.id)),
  actions: (page) => page.data && taskButtons(page),
  open: () => new Output(),
  close: (page) => page.local.close(),
  refresh,
  draw,
};

function refresh(page) {
  page.local.follow(page);
  if (page.query.signal) openSignalDialog(page);
}

// Opens the dialog for a signal, once. A list of workflows asks for it with the parameter `signal`.
function openSignalDialog(page) {
  const isAwaited = page.data.workflow?.signals.includes(page.query.signal);
  delete page.query.signal;
  history.replaceState(null, "", taskUrl(page.query.id));
  page.draw();
  if (isAwaited) document.getElementById("signal")?.click();
}

function draw(page) {
  const { task, workflow, redrives, function: published, now } = page.data;
  return [
    summary(task, redrives?.stop),
    redrives?.stop && warning("stop", own(redrives.stop)),
    undoNotice(task, redrives?.stop, page.data.refused.actions.redrive),
    redrives && redriveChoices(page, task, redrives),
    task.cancel_note && !task.why && warning("spared", own(task.cancel_note)),
    task.unread_signals > 0 && unreadSignalsWarning(task.unread_signals),
    task.parent && parentLink(task),
    task.queue === DELIVERY_QUEUE && h("p", { key: "internal", class: "soft" }, DELIVERY_TEXT),
    task.values?.length > 0 && valuesSection(task.values),
    outputSection(page, task),
    workflow ? workflowSections(page, task, workflow) : timelineSection(task, now),
    argumentsSection(page, task),
    resultSection(page, task),
    detailsSection(task),
    published && functionSection(published),
  ];
}

// Draws the task's state, and why it waits or how it ended.
function summary(task, stop) {
  const whyLevel = task.why_level === "good" ? "" : task.why_level;
  const level = LEVELS_BY_STATE[task.state] ?? whyLevel;
  return h(
    "p",
    { key: "why", class: `notice ${level}` },
    statePill(task),
    explanation(task, stop),
    task.cancel_requested && !task.cancel_note && " Cancellation was requested.",
    !task.why && failureDetails(task.reason_details),
  );
}

// Returns the part of a reason before the text `stop`, which has a notice of its own. The reason may
// be truncated, so it need not have the whole text.
function withoutStop(reason, stop) {
  const start = stop ? reason.indexOf(stop.slice(0, 40)) : -1;
  return start < 0 ? reason : reason.slice(0, start).replace(/[ :(]+$/, "");
}

function explanation(task, stop) {
  if (task.why) return stop ? "taskq has stopped this workflow." : task.why;
  const reason = task.reason && own(withoutStop(reasonAfterState(task), stop));
  if (reason) return task.state === "dead" ? h("b", {}, reason) : reason;
  if (task.state !== "completed") return null;
  return `It took ${formatDuration(task.ended - task.submitted)} from submission to completion.`;
}

function warning(key, text) {
  return h("p", { key, class: "notice warn" }, text);
}

// Says which undos are pending or were dropped, or why a plain retry is not enough.
// If taskq has stopped the workflow, only the text `stop` says how to continue.
function undoNotice(task, stop, retryRefusal) {
  const isDead = task.state === "dead" && !stop;
  if (isDead && task.redrive_from) {
    const outlook = retryRefusal ? "cannot help" : "helps only if its code has changed";
    return warning(
      "undos",
      `The workflow has already acted on its failure, so a retry ${outlook}. ` +
        `Run it again from the step ${own(task.redrive_from)}. ${NEW_KEYS_WARNING}`,
    );
  }
  if (task.undos.length === 0) return null;
  const names = undoNames(task);
  if (isDead) {
    return warning(
      "undos",
      `Pending undos: ${names}. The workflow has not ended: a retry continues it.`,
    );
  }
  if (ENDED_STATES.includes(task.state) && !stop) {
    return warning("undos", `Dropped undos: ${names}.`);
  }
  return h("p", { key: "undos", class: "soft" }, `Pending undos: ${names}.`);
}

function unreadSignalsWarning(count) {
  const signals = pluralize(count, "signal");
  return warning("unread", `It has ended with ${formatCount(count)} unread ${signals}.`);
}

function parentLink(task) {
  const parent = link(taskUrl(task.parent), "a workflow");
  return h("p", { key: "parent", class: "soft" }, "This task is a step of ", parent, ".");
}

function valuesSection(values) {
  const items = values.map(({ name, text }) =>
    h("div", { key: name }, h("dt", {}, own(name)), h("dd", {}, preformatted(text))),
  );
  return h(
    "section",
    { key: "values" },
    h("h2", {}, "Values"),
    h("dl", { class: "values" }, items),
  );
}

// Draws the graph and the steps of a workflow. Its attempts are listed only if they add something.
function workflowSections(page, task, workflow) {
  const showsAttempts = task.log || task.attempts.some((attempt) => attempt.error);
  return [
    workflow.graph && graphSection(workflow.graph),
    stepTimeline(page, task, workflow),
    showsAttempts &&
      h("section", { key: "attempts" }, h("h2", {}, "Attempts"), attemptList(task, page.data.now)),
  ];
}

function timelineSection(task, now) {
  const end = ENDED_STATES.includes(task.state) ? task.ended : now;
  return h(
    "section",
    { key: "timeline" },
    h("h2", {}, "Timeline", h("span", {}, formatDuration(end - task.submitted))),
    attemptBar(task, now),
    attemptList(task, now),
  );
}

function argumentsSection(page, task) {
  return payloadSection(page, {
    title: "Arguments",
    text: task.arguments && formatArguments(task.arguments),
    missingText: missingArgumentsText(task),
    fullSize: task.arguments_cut && task.size,
  });
}

function missingArgumentsText(task) {
  if (task.arguments_hidden) return "Hidden: only workers can read them.";
  const wereDropped = task.arguments === null && task.size > 0;
  if (wereDropped) return "Not kept after the task has finished. The option keep_args keeps them.";
  return "None.";
}

function resultSection(page, task) {
  return payloadSection(page, {
    title: "Result",
    text: task.result,
    missingText: missingResultText(task),
    fullSize: task.result_cut && task.result_size,
  });
}

function missingResultText(task) {
  if (task.state === "completed") return "It returned nothing, or its result is not kept.";
  return ENDED_STATES.includes(task.state) ? "None." : "None yet.";
}

// Draws the arguments or the result. `fullSize` is given if `text` is only the beginning.
function payloadSection({ query }, { title, text, missingText, fullSize }) {
  const truncation = fullSize && [
    h("span", {}, `the beginning of ${formatSize(fullSize)}`),
    !query.whole && link(taskUrl(query.id, { whole: 1 }), "Show all"),
  ];
  return h(
    "section",
    { key: title, class: "w6" },
    h("h2", {}, title, truncation),
    text ? preformatted(text) : emptyNote(missingText),
  );
}

function detailsSection(task) {
  const options = Object.entries(task.terms).map(([name, value]) => [
    capitalize(name.replaceAll("_", " ")),
    optionValue(task, name, value),
  ]);
  const headers = Object.entries(task.headers)
    .filter(([name]) => !INTERNAL_HEADER.test(name))
    .map(([name, value]) => [own(name), own(value)]);
  const facts = [
    ["Queue", link(queueUrl(task.queue), shorten(task.queue))],
    ["Priority", task.priority],
    ["Retries", `${formatCount(task.retries)} of ${formatCount(task.max_retries)}`],
    ["Size of the arguments", formatSize(task.size)],
    ["Id", h("code", {}, task.id)],
    ...options,
    ...headers,
  ];
  return h("section", { key: "details" }, h("h2", {}, "Details"), factList(facts, "words"));
}

function optionValue(task, name, value) {
  if (task.duration_terms.includes(name)) return formatDuration(1000 * value);
  if (name === "tags") return tagList(value);
  if (value === true) return "yes";
  if (name === "lane" || name === "limits") return limitLinks([value].flat());
  return own(String(value));
}

// Draws links to lanes or limits, separated by commas.
function limitLinks(names) {
  return names.map((name, index) => [
    index > 0 && ", ",
    link(viewUrl("limits", { find: name }), own(name)),
  ]);
}

function functionSection(published) {
  return h(
    "section",
    { key: "function" },
    h("h2", {}, "Function", h("span", {}, own(published.summary))),
    functionDefinition(published),
  );
}
