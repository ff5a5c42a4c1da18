// Draws the options and types of a published function, and the dialog that reruns one of its tasks.

import { navigate, taskUrl } from "./address.js";
import { sendAction } from "./ask.js";
import { h, own } from "./dom.js";
import { button } from "./pieces.js";
import { capitalize } from "./words.js";

const ARGUMENT_ROWS_MAX = 12;
const RUN_AGAIN_TEXT =
  "A new task does all the work again, including finished steps. " +
  "It has the options that its function has now. " +
  "Where that sets none, this task's priority, retries, lane, limits and tags are kept.";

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
function confirmRunAgain(page, { task, again, function: published }) {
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

  async function submit({ typed, key, isStopped }) {
    const body = { task: task.id, key, ...emptyOptions, ...typed };
    const response = await sendAction("run_again", body);
    if (response.id === task.id) {
      throw new Error(
        "This task still has the unique key of these arguments, so no new task was created.",
      );
    }
    if (!isStopped()) navigate(taskUrl(response.id));
    if (response.joined)
      return "This earlier task has the same unique key. No new task was created.";
    return "The new task is submitted.";
  }

  const fields = [
    argumentsField(oldKwargs, published),
    ...optionNames.map((name) => optionField(name, oldOptions[name])),
  ];
  const title = `Run ${own(task.name)} again?`;
  page.confirm({ title, text: RUN_AGAIN_TEXT, yes: "Run again", fields, doubt }, submit);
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
