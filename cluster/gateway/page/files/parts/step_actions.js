// The buttons that send a signal to a workflow, or redrive it from one of its steps.

import { taskUrl } from "./address.js";
import { fetchScanPage, sendAction } from "./ask.js";
import { h, own } from "./dom.js";
import { button, link } from "./pieces.js";
import { shorten, shortText } from "./words.js";

const ENCRYPTED_CONTENT_TYPE = "application/vnd.taskq.encrypted";
const SIGNAL_TEXT = "The workflow keeps the signal until it waits for it.";
const ENCRYPTED_SIGNAL_TEXT =
  "This workflow is encrypted, and the page has no key. " +
  "An unencrypted signal works only if its app has accept_clear=True. " +
  "To encrypt it, use taskq signal --app.";
const DROPS_STEPS =
  "This step and all that began after it are dropped, and run again. " +
  "This does not undo what they have done. Their open children are cancelled; signals are kept.";
export const NEW_KEYS_WARNING =
  "The repeated steps get new idempotency keys, so an effect such as a charge can happen twice. " +
  "Even a failed step may have had its effect.";

// Draws the button that sends a signal. `awaitedNames` are the signals that the workflow waits for.
export function signalButton(page, task, awaitedNames) {
  const onclick = () => confirmSignal(page, task, awaitedNames);
  const className = awaitedNames.length > 0 && "main";
  return button({ key: "signal", id: "signal", class: className, onclick }, "Send signal");
}

function confirmSignal(page, task, awaitedNames) {
  const published = page.data.function;
  const knownNames = [...new Set([...awaitedNames, ...new Map(published?.signals).keys()])];
  const isEncrypted = task.headers["content-type"]?.startsWith(ENCRYPTED_CONTENT_TYPE);
  const question = {
    title: "Send a signal?",
    text: isEncrypted ? ENCRYPTED_SIGNAL_TEXT : SIGNAL_TEXT,
    yes: "Send",
    fields: signalFields(published, knownNames),
    doubt: ({ name }) => !knownNames.includes(name) && unknownSignalText(name),
  };
  page.confirm(question, async ({ typed, key }) => {
    await sendAction("signal", { task: task.id, key, ...typed });
    const text = `The signal ${own(typed.name)} is sent.`;
    if (knownNames.includes(typed.name)) return text;
    return { text, details: [unknownSignalText(typed.name)], level: "warn" };
  });
}

function unknownSignalText(name) {
  return `The workflow does not wait for “${own(name)}”, and is not known to read such a signal.`;
}

// Returns the fields for a signal's name and value. `published` is the workflow's function, if
// known.
function signalFields(published, choices) {
  const typesByName = new Map(published?.signals);
  const hint = ({ name = choices[0] }) => {
    if (typesByName.has(name)) return ["Its type: ", h("code", {}, own(typesByName.get(name)))];
    return "Its type is not known, so it is not checked. A wrong value can fail the workflow.";
  };
  return [
    {
      label: "Name",
      name: "name",
      value: choices[0] ?? "",
      choices,
      required: true,
      maxlength: 200,
      autocomplete: "off",
    },
    {
      label: "Value, as JSON",
      name: "value",
      hint,
      required: true,
      autocomplete: "off",
      spellcheck: "false",
    },
  ];
}

// Returns whether the cluster would accept a redrive from a step. The empty step is the start.
export function acceptsRedrive(page, taskId, step, keepsKeys = false) {
  const wanted = JSON.stringify([taskId, step, keepsKeys]);
  return !page.data.refused.redrives.some((refused) => JSON.stringify(refused) === wanted);
}

// Lists the redrives from a step that a dead workflow may need, each with what it repeats.
export function redriveChoices(page, task, { warning, choices }) {
  const items = choices
    .filter((choice) => acceptsRedrive(page, choice.task_id, choice.step, choice.keeps_keys))
    .map((choice) => redriveChoice(page, task, choice));
  if (!warning && items.length === 0) return null;
  return h(
    "section",
    { key: "redrives" },
    h("h2", {}, "Ways to run it again"),
    warning && h("p", { class: "notice warn" }, own(warning)),
    h("ul", { class: "redrives" }, items),
  );
}

function redriveChoice(page, task, { task_id: taskId, step, keeps_keys: keepsKeys, consequences }) {
  const name = step || "the start";
  const label = `From ${shortText(name, 40)}, with ${keepsKeys ? "the old" : "new"} keys`;
  const effect = `It ${own(consequences)}`;
  const text = keepsKeys
    ? `${DROPS_STEPS} ${effect}`
    : `${DROPS_STEPS} ${effect} ${NEW_KEYS_WARNING}`;
  const onclick = () => confirmRedrive(page, { taskId, name, step, keepsKeys }, { text });
  return h(
    "li",
    { key: `${taskId} ${keepsKeys} ${step}` },
    page.may("act") ? button({ onclick }, label) : h("b", {}, label),
    " ",
    taskId !== task.id && ["In the child workflow ", link(taskUrl(taskId), taskId), ". "],
    effect,
  );
}

// Draws the button in a row of the timeline that redrives the workflow from that step, or
// returns null.
export function stepRedriveButton(page, task, row) {
  if (!acceptsRedrive(page, task.id, row.step)) return null;
  const onclick = () => confirmRedriveWithNewKeys(page, task, row);
  const label = `Run again from here: ${own(row.name)}`;
  return button({ "aria-label": label, onclick }, "Run again from here");
}

// Draws the button beside the title that redrives a dead workflow from the suggested step, or
// else from the start. Returns null if the cluster would refuse that.
export function suggestedRedriveButton(page, task) {
  const step = task.redrive_from;
  if (!acceptsRedrive(page, task.id, step)) return null;
  const name = step || "the start";
  const onclick = () => confirmRedriveWithNewKeys(page, task, { name, step });
  const label = ["Run again from ", shorten(name, 40), ", with new keys"];
  return button({ key: "again from", class: "main", onclick }, label);
}

// Asks the node what a redrive from a step would repeat, and asks the user to confirm it.
function confirmRedriveWithNewKeys(page, task, { name, step }) {
  const prepare = async () => {
    const { consequences } = await fetchScanPage("redrive", { id: task.id, step });
    return { text: `${DROPS_STEPS} It ${own(consequences)} ${NEW_KEYS_WARNING}` };
  };
  const question = { text: `${DROPS_STEPS} ${NEW_KEYS_WARNING}`, prepare };
  confirmRedrive(page, { taskId: task.id, name, step }, question);
}

// Asks the user to confirm a redrive from a step. `question` has the text, and may have `prepare`.
function confirmRedrive(page, { taskId, name, step, keepsKeys = false }, question) {
  const title = `Run again from ${own(name)}${keepsKeys ? ", with the old keys" : ""}?`;
  const action = keepsKeys ? "redrive_keeping_keys" : "redrive_from";
  const body = { task_id: taskId, step, as_of: page.data.task.as_of };
  page.confirm({ title, yes: "Run again", danger: true, ...question }, async ({ key }) => {
    await sendAction(action, { ...body, key });
    return `The workflow runs again from ${own(name)}.`;
  });
}
