// Draws the options and types of a published function, and the dialog that reruns one of its tasks.

import { navigate, taskUrl } from "./address.js";
import { sendAction } from "./ask.js";
import { actOnTask } from "./bulk.js";
import { h, own } from "./dom.js";
import { button } from "./pieces.js";
import { capitalize, STATE_LABELS } from "./words.js";

const ARGUMENT_ROWS_MAX = 12;
const RUN_AGAIN_TEXT =
  "A new task does all the work again, including finished steps. " +
  "It has the options that its function has now. " +
  "Where that sets none, this task's priority, retries, lane, limits and tags are kept.";
const SUBMITTED = "The new task is submitted.";
const JOINED = "This earlier task has the same unique key. No new task was created.";

export function functionDefinition(published) {
  const groups = [
    ["Arguments", published.arguments],
    ["Result", [["", published.result]]],
    ["Options", [["queue", published.queue], ...published.options]],
    ["Signals", published.signals],
    ["Values", published.values],
  ];
  const items = groups
    .filter(([, pairs]) => pairs.length > 0)
    .map(([title, pairs]) => h("div", {}, h("dt", {}, title), h("dd", {}, codeLines(pairs))));
  return h("dl", { key: published.queue, class: "definition" }, items);
}

// Draws a line of code for each [name, text] pair. The name may be empty.
function codeLines(pairs) {
  return pairs.map(([name, text]) => {
    const label = name && [h("b", {}, own(name)), ": "];
    return h("code", {}, label, own(text));
  });
}

export function runAgainButton(page) {
  const { data } = page;
  return button({ key: "again", onclick: () => confirmRunAgain(page, data) }, "Edit and run again");
}

// Lets the user edit a task's arguments and the options that depend on them, and submits a new
// task.
function confirmRunAgain(page, { task, workflow, again, function: published }) {
  const { kwargs: oldKwargs, ...oldOptions } = again;
  const optionNames = Object.keys(oldOptions);
  const emptyOptions = Object.fromEntries(optionNames.map((name) => [name, ""]));

  function doubt(typed) {
    const staleNames = optionNames.filter(
      (name) => oldOptions[name] && typed[name] === oldOptions[name],
    );
    if (typed.kwargs === oldKwargs || staleNames.length === 0) return null;
    return `These belong to the old arguments: ${staleNames.join(", ")}.`;
  }

  async function submit({ typed, isChecked, key, isStopped }) {
    const body = { task: task.id, key, ...emptyOptions, ...typed };
    const response = await sendAction("run_again", body);
    if (response.id === task.id) {
      throw new Error(
        "This task still has the unique key of these arguments, so no new task was created.",
      );
    }
    let message = SUBMITTED;
    if (response.joined) message = JOINED;
    else if (isChecked) message = await deleteReplaced(task);
    if (!isStopped()) navigate(taskUrl(response.id));
    return message;
  }

  const fields = [
    argumentsField(oldKwargs, published),
    ...optionNames.map((name) => optionField(name, oldOptions[name])),
  ];
  const title = `Run ${own(task.name)} again?`;
  const { text: fateText, checkbox } = fateOf(page, task, workflow);
  const text = [RUN_AGAIN_TEXT, fateText];
  page.confirm({ title, text, yes: "Run again", fields, checkbox, doubt }, submit);
}

// Says what becomes of a task that is run again, and offers to delete it if that loses no work.
function fateOf(page, task, workflow) {
  if (task.state !== "dead") return { text: ` This task stays ${STATE_LABELS[task.state]}.` };
  const risk = "a later Retry does its work once more.";
  if (task.undos.length > 0) {
    const advice = `Cancel it to run its pending undos: ${task.undos.map(own).join(", ")}.`;
    return { text: ` This workflow stays dead, and ${risk} ${advice}` };
  }
  if (task.parent || !page.may("act")) return { text: ` This task stays dead, and ${risk}` };
  return {
    text: ` If this task is kept, it stays dead, and ${risk}`,
    checkbox: `Delete this dead ${workflow ? "workflow, with its children" : "task"}`,
  };
}

// Deletes a dead task whose work a new task has taken over, and returns the message for both.
async function deleteReplaced(task) {
  try {
    await actOnTask("delete", task);
  } catch (error) {
    const details = [error.message, `Check the task ${task.id}.`];
    return { text: `${SUBMITTED} The old one may not be deleted.`, details, level: "warn" };
  }
  return `${SUBMITTED} The dead one is deleted.`;
}

function argumentsField(kwargs, published) {
  const lineCount = kwargs.split("\n").length;
  return {
    label: "Arguments, as JSON",
    name: "kwargs",
    value: kwargs,
    rows: Math.min(lineCount + 1, ARGUMENT_ROWS_MAX),
    required: true,
    spellcheck: "false",
    hint: () => codeLines(published.arguments),
  };
}

function optionField(name, value) {
  return {
    label: capitalize(name),
    name,
    value,
    autocomplete: "off",
    hint: () => "Adjust this if you change the arguments.",
  };
}
