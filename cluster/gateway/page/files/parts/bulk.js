// Acts on tasks: on one, on a selection, or on all that match a filter.
//
// For a filter, the tasks are counted first, and the dialog shows that count. The action carries
// the time of the count, so the cluster leaves alone any task that arrives or starts to match after
// it. A preview then finds the tasks that the action would skip, and the dialog leaves them out.

import { navigate, taskUrl } from "./address.js";
import { fetchScanPage, OutcomeUnknown, sendAction } from "./ask.js";
import { own } from "./dom.js";
import { MessageCounts } from "./message_counts.js";
import { button } from "./pieces.js";
import { Preview } from "./preview.js";
import { listForRedrive } from "./redrive_order.js";
import { formatExamined } from "./scan.js";
import {
  capitalize,
  countInDigits,
  countInWords,
  formatCause,
  formatCount,
  formatDate,
  formatWait,
  joinPresent,
  joinWords,
  pluralize,
  STATE_LABELS,
  taskName,
} from "./words.js";

// Each action has the label of its button, the states to which it applies, and the words that
// describe its effect before and afterwards. `request` is the cluster's name for the action, if that
// differs. An action with `needsSelection` cannot be applied to a filter.
export const ACTIONS = {
  redrive: {
    label: "Retry",
    states: ["dead", "cancelled", "expired"],
    effect: "will be queued again, with the retry count reset",
    result: "queued again",
  },
  run_now: {
    label: "Run now",
    states: ["scheduled", "retrying"],
    effect: "will become ready at once",
    result: "ready to run",
  },
  move_ahead: {
    label: "Move ahead",
    states: ["ready"],
    effect: "will get the highest priority",
    result: "moved ahead",
    request: "run_now",
    needsSelection: true,
  },
  cancel: {
    label: "Cancel",
    states: ["ready", "scheduled", "retrying", "leased"],
    effect: "will be cancelled",
    result: "cancelled",
    danger: true,
  },
  delete: {
    label: "Delete",
    states: ["ready", "scheduled", "retrying", "dead", "completed", "cancelled", "expired"],
    effect: "will be deleted permanently, including the arguments",
    result: "deleted",
    danger: true,
  },
};
// A question lists at most this many states.
const LISTED_STATE_COUNT_MAX = 4;

// One request acts on at most this many selected tasks.
const BATCH_COUNT_MAX = 200;

const OUTDATED_REASON = "a newer task has the same unique key";
const RUNNING_WARNING = " A running task is asked to stop, and may still run to completion.";
const LOST_RESPONSE_NOTE =
  "An answer of the cluster was lost. " +
  "More tasks may have been changed, also among the skipped ones.";

// Returns whether an action applies to a listed task. Cancelling a dead workflow runs its undos.
export function appliesTo(action, task) {
  return ACTIONS[action].states.includes(task.state) || (action === "cancel" && task.can_undo);
}

// Asks whether to act on all tasks that match a filter.
//
// `options` may limit the `states`, and replace parts of the question. With `purge`, a cancellation
// does not ask workflows to stop, and also ends those that it wakes by ending their relatives.
export function confirmForFilter(page, action, filter, options = {}) {
  const { states = applicableStates(action, filter), purge = false, ...overrides } = options;
  const { effect } = ACTIONS[action];
  const filterAction = new FilterAction(page, action, filter, states, purge);
  const question = {
    ...headingForTasks(action, Infinity),
    text: `All ${taskNoun(states)}s${describeConditions(filter)} ${effect}.`,
    prepare: (controls) => filterAction.prepare(controls),
    ...overrides,
  };
  page.confirm(question, (controls) => filterAction.run(controls));
}

// Asks whether to act on exactly these tasks, each in the state in which it is shown.
export function confirmForTasks(page, action, tasks, onSuccess = () => {}) {
  const applicableTasks = tasks.filter((task) => appliesTo(action, task));
  const isSingle = tasks.length === 1;
  const prepare = async () => {
    const preview = new Preview(page, ACTIONS[action].request ?? action);
    await preview.examineTasks(applicableTasks, { isSingle });
    if (preview.skipsAll) return questionWithoutTasks(preview, tasks[0].as_of, onSuccess);
    const count = applicableTasks.length - preview.skippedCount;
    return {
      text: [textForTasks(action, tasks, count), preview.warnings()],
      notes: preview.notes(),
      action: actionOnTasks(action, applicableTasks, { isSingle, onSuccess }),
    };
  };
  page.confirm({ ...headingForTasks(action, applicableTasks.length), text: "Checking…", prepare });
}

// Returns the dialog's action for these tasks.
function actionOnTasks(action, tasks, { isSingle = false, onSuccess }) {
  const outcome = new Outcome(action, tasks.length);
  // A batch is removed once it is done, so confirming again after an error does not repeat it.
  const batches = batchesOf(tasks);
  return async ({ isStopped }) => {
    while (batches.length > 0) {
      if (isStopped()) return outcome.message({ wasStopped: true });
      const [batch] = batches;
      await outcome.record(isSingle ? actOnTask(action, batch[0]) : actOnBatch(action, batch));
      batches.shift();
    }
    if (!isStopped()) onSuccess();
    return outcome.message({ wasStopped: false });
  };
}

// Returns the question for an action that would skip all its tasks. If those run again only with
// their workflows, it offers to retry the workflows that were dead at the time `asOf`.
function questionWithoutTasks(preview, asOf, onSuccess = () => {}) {
  const workflows = preview.retriableWorkflows();
  const count = workflows.length;
  if (count === 0) return { text: "This would change no task.", notes: preview.notes(), yes: null };
  const tasks = workflows.map(({ id }) => ({ id, state: "dead", as_of: asOf }));
  const target = pluralize(count, "the workflow", "the workflows");
  return {
    title: `Retry ${target} instead?`,
    text:
      "A step of a dead workflow runs again only with that workflow. " +
      `${capitalize(countInWords(count, "workflow"))} ${ACTIONS.redrive.effect}. ` +
      "Steps that have completed do not run again.",
    notes: preview.workflowNotes(),
    yes: `Retry ${target}`,
    action: actionOnTasks("redrive", tasks, { onSuccess }),
  };
}

// Acts on a task unless it has changed since it was read. Throws if the cluster skips it.
export async function actOnTask(action, task) {
  const response = await actOnBatch(action, [task], { by_id: true });
  if (response.skipped.length === 0) return response;
  const [reason] = response.skipped[0];
  const sentences = [`${capitalize(reason)}.`, response.repeated && LOST_RESPONSE_NOTE];
  throw new Error(joinPresent(sentences, " "));
}

// Draws the buttons for what a task in a list most likely needs.
export function rowButtons(page, task) {
  const filteredSignal = task.signals?.find((name) => `signal:${name}` === page.query.waits_for);
  const signal = filteredSignal ?? task.signals?.[0];
  if (signal && page.may("produce")) {
    const onclick = () => navigate(taskUrl(task.id, { signal }));
    return button({ "aria-label": `Send signal: ${taskName(task)}`, onclick }, "Send signal");
  }
  if (!page.may("act")) return null;
  const actions = [task.offer, task.can_undo && "cancel"].filter(Boolean);
  return actions.map((action, index) => [index > 0 && " ", rowButton(page, action, task)]);
}

function rowButton(page, action, task) {
  const { label } = ACTIONS[action];
  const onclick = () => confirmForTasks(page, action, [task]);
  return button({ "aria-label": `${label}: ${taskName(task)}`, onclick }, label);
}

// Returns the states in which an action applies to the tasks of a filter. Cancelled and expired
// tasks are retried only if the filter asks for them. `listedTasks` are some of its tasks.
export function applicableStates(action, filter, listedTasks = []) {
  const { state } = filter;
  const { states } = ACTIONS[action];
  if (state === "dead" && listedTasks.some((task) => appliesTo(action, task))) return [state];
  if (state === "suspended") return ["cancel", "delete"].includes(action) ? [state] : [];
  if (state) return states.includes(state) ? [state] : [];
  if (action === "redrive") return ["dead"];
  if (hasCause(filter)) return states.filter((state) => state === "dead" || state === "retrying");
  return states;
}

// Counts the tasks of a filter, and then acts on them, one state after the other.
class FilterAction {
  #countedAt = 0; // the cluster's time at the first page of the count
  #matchCount = 0;
  #examinedCount = 0;
  #messages = new MessageCounts();
  #outcome = null;

  constructor(page, action, filter, states, isPurge) {
    this.page = page;
    this.action = action;
    this.filter = filter;
    this.isPurge = isPurge;
    // The count of each state, and how far the action has come in it. A retry keeps the `ids` that
    // remain, instead of a cursor.
    this.parts = states.map((state) => ({ state, count: 0, cursor: null, isDone: false }));
  }

  // Counts the tasks, and returns the changes to the dialog's question.
  async prepare(controls) {
    controls.report("Counting…");
    for (const part of this.parts) {
      await this.#count(part, controls);
      if (controls.isStopped()) return {};
    }
    this.#outcome = new Outcome(this.action, this.#matchCount);
    if (!this.#matchCount) return { text: this.#noMatchText(), yes: null };
    const preview = new Preview(this.page, this.isPurge ? "purge" : this.action);
    const filters = this.#matchedParts().map(({ state }) => ({ ...this.filter, state }));
    await preview.examineFilters(filters, this.#matchCount, controls);
    if (preview.skipsAll) return questionWithoutTasks(preview, this.#countedAt);
    const notes = [...this.#messages.notes(), ...preview.notes()];
    return { text: this.#questionText(preview), notes };
  }

  // Acts on the counted tasks, and returns the message. After an error, it continues where it was.
  async run({ report, isStopped }) {
    const outcome = this.#outcome;
    const action = this.isPurge ? "purge" : this.action;
    for (const part of this.#partsToRun()) {
      const filter = { ...this.filter, state: part.state };
      while (!part.isDone) {
        if (isStopped()) return outcome.message({ wasStopped: true });
        const { handledCount, expectedCount } = outcome;
        const status = `${formatCount(handledCount)} of ${formatCount(expectedCount)} done.`;
        report(status, handledCount, expectedCount);
        if (action === "redrive") {
          await this.#redriveBatch(part, filter, { report, isStopped });
          continue;
        }
        const body = { action, filter, as_of: this.#countedAt, after: part.cursor };
        const response = await outcome.record(sendAction("tasks", body));
        part.cursor = response.after;
        part.isDone = !response.after;
      }
    }
    return outcome.message({ wasStopped: false });
  }

  // Retries the oldest tasks that remain. The first call only lists the tasks.
  async #redriveBatch(part, filter, controls) {
    const asOf = this.#countedAt;
    if (part.ids) {
      const ids = part.ids.slice(0, BATCH_COUNT_MAX);
      const body = { action: "redrive", task_ids: ids, state: part.state, as_of: asOf };
      await this.#outcome.record(sendAction("tasks", body));
      part.ids.splice(0, BATCH_COUNT_MAX);
    } else {
      const listed = await listForRedrive(filter, asOf, part.count, controls);
      if (!listed) return;
      part.ids = listed.ids;
      if (listed.outdatedCount > 0) this.#outcome.addSkipped(OUTDATED_REASON, listed.outdatedCount);
    }
    part.isDone = part.ids.length === 0;
  }

  async #count(part, { report, isStopped }) {
    const filter = { ...this.filter, state: part.state };
    const examinedBefore = this.#examinedCount;
    let cursor = null;
    do {
      const response = await fetchScanPage("count", { ...filter, after: cursor });
      this.#countedAt ||= response.now;
      part.count += response.count;
      this.#matchCount += response.count;
      this.#examinedCount += response.seen;
      this.#messages.add(response.messages);
      cursor = response.after;
      const total = response.total && examinedBefore + response.total;
      const examined = formatExamined(this.#examinedCount, total);
      const status = `Counting: ${formatCount(this.#matchCount)} found, ${examined}.`;
      report(status, this.#examinedCount, total);
    } while (cursor && !isStopped());
  }

  #matchedParts() {
    return this.parts.filter((part) => part.count > 0);
  }

  // A purge can wake workflows, which then change their state. It therefore begins with the
  // scheduled tasks, and also visits the states in which nothing was counted.
  #partsToRun() {
    if (!this.isPurge) return this.#matchedParts();
    const scheduledParts = this.parts.filter((part) => part.state === "scheduled");
    const otherParts = this.parts.filter((part) => part.state !== "scheduled");
    return [...scheduledParts, ...otherParts];
  }

  #noMatchText() {
    const states = this.parts.map((part) => part.state);
    const exception = states.length > LISTED_STATE_COUNT_MAX ? " that is not running" : "";
    return `There is no ${taskNoun(states)}${describeConditions(this.filter)}${exception}.`;
  }

  #questionText(preview) {
    const { action, filter } = this;
    const parts = this.#matchedParts();
    const states = parts.map((part) => part.state);
    const tasks = countInWords(this.#matchCount, taskNoun(states));
    const keptCount = Math.max(0, this.#matchCount - preview.skippedCount);
    const share = `${preview.isComplete ? "" : "At most "}${formatCount(keptCount)} of the`;
    const subject = preview.skippedCount > 0 ? `${share} ${tasks}` : capitalize(tasks);
    const stateCounts = parts.map(
      (part) => `${formatCount(part.count)} ${STATE_LABELS[part.state]}`,
    );
    const whole = preview.skippedCount > 0 ? "The matching tasks are" : "That is";
    return [
      `${subject}${describeConditions(filter)} ${ACTIONS[action].effect}.`,
      parts.length > 1 && ` ${whole} ${joinWords(stateCounts, "and")}.`,
      states.includes("leased") && RUNNING_WARNING,
      preview.warnings(),
    ];
  }
}

// Adds up what the requests of an action have done. It outlives a failed request, so that the
// totals are still right if the user confirms again.
class Outcome {
  changedCount = 0;
  askedToStopCount = 0; // running tasks, which a cancellation cannot end at once
  skippedByReason = new Map();
  #hasLostResponse = false;

  constructor(action, expectedCount) {
    this.action = action;
    this.expectedCount = expectedCount;
  }

  // A lost response leaves no doubt if the others account for all the tasks.
  get isExact() {
    const doneCount = this.changedCount + this.askedToStopCount;
    return !this.#hasLostResponse || doneCount >= this.expectedCount;
  }

  get handledCount() {
    let count = this.changedCount + this.askedToStopCount;
    for (const skippedCount of this.skippedByReason.values()) count += skippedCount;
    return count;
  }

  // Waits for a request, adds its response and returns it. If the request fails, the error also
  // says what was done before.
  async record(request) {
    let response;
    try {
      response = await request;
    } catch (error) {
      if (this.changedCount > 0) error.message += ` Before that: ${this.#summary()}`;
      if (error instanceof OutcomeUnknown) this.#hasLostResponse = true;
      throw error;
    }
    this.#add(response);
    return response;
  }

  // Returns the message that the page shows after the action.
  message({ wasStopped }) {
    const details = [...this.skippedByReason].map(
      ([reason, count]) => `${formatCount(count)} skipped: ${own(reason)}`,
    );
    const remainingCount = this.expectedCount - this.handledCount;
    if (!this.isExact) {
      details.push(LOST_RESPONSE_NOTE);
    } else if (remainingCount > 0) {
      const fate = wasStopped
        ? "left unchanged: the action was stopped"
        : "skipped: no longer matching";
      details.push(`${formatCount(remainingCount)} ${fate}`);
    }
    return { text: this.#summary(), details, level: details.length > 0 ? "warn" : "good" };
  }

  #add({ done, asked = 0, skipped, repeated }) {
    if (repeated) this.#hasLostResponse = true;
    this.changedCount += done - asked;
    this.askedToStopCount += asked;
    for (const [reason, count] of skipped) this.addSkipped(reason, count);
  }

  addSkipped(reason, count) {
    const earlierCount = this.skippedByReason.get(reason) ?? 0;
    this.skippedByReason.set(reason, earlierCount + count);
  }

  #summary() {
    const sentences = [];
    if (this.changedCount > 0 || this.askedToStopCount === 0) {
      sentences.push(this.#sentence(this.changedCount, ACTIONS[this.action].result));
    }
    if (this.askedToStopCount > 0) {
      sentences.push(this.#sentence(this.askedToStopCount, "asked to stop"));
    }
    return sentences.join(" ");
  }

  // Returns a sentence such as "Two tasks are deleted."
  #sentence(count, result) {
    if (!this.isExact && count === 0) return `It is not known how many tasks are ${result}.`;
    const tasks = this.isExact
      ? capitalize(countInWords(count, "task"))
      : `At least ${countInDigits(count, "task")}`;
    return `${tasks} ${pluralize(count, "is", "are")} ${result}.`;
  }
}

// Acts on tasks that were read together in one state, except those that have changed since.
function actOnBatch(action, tasks, extraFields = {}) {
  const { state, as_of } = tasks[0];
  const taskIds = tasks.map((task) => task.id);
  const { request = action } = ACTIONS[action];
  return sendAction("tasks", { ...extraFields, action: request, task_ids: taskIds, state, as_of });
}

// Splits tasks into batches, each of one state and one time of reading.
function batchesOf(tasks) {
  const batches = [];
  for (const group of Map.groupBy(tasks, (task) => `${task.state} ${task.as_of}`).values()) {
    while (group.length > 0) batches.push(group.splice(0, BATCH_COUNT_MAX));
  }
  return batches;
}

// Returns the title and the button of the question for an action on `count` selected tasks.
function headingForTasks(action, count) {
  const { label, danger } = ACTIONS[action];
  const target = pluralize(count, "this task", "these tasks");
  const titles = { run_now: `Run ${target} now?`, move_ahead: `Move ${target} ahead?` };
  const title = titles[action] ?? `${label} ${target}?`;
  const yes = action === "cancel" ? `Cancel ${pluralize(count, "task")}` : label;
  return { title, yes, danger };
}

// Describes an action on `count` of the selected `tasks`.
function textForTasks(action, tasks, count) {
  const { effect } = ACTIONS[action];
  const subject =
    tasks.length === 1
      ? `The task ${taskName(tasks[0])}`
      : capitalize(countInWords(count, "selected task"));
  const stopsRunningTask = action === "cancel" && tasks.some((task) => task.state === "leased");
  return [
    `${subject} ${effect}.`,
    stopsRunningTask && RUNNING_WARNING,
    unchangedTasksText(tasks.filter((task) => !appliesTo(action, task))),
  ];
}

// Returns the sentence about the selected tasks to which an action does not apply.
function unchangedTasksText(tasks) {
  if (tasks.length === 0) return null;
  const labels = new Set(tasks.map((task) => STATE_LABELS[task.state]));
  const subject = tasks.length === 1 ? "one is" : `${formatCount(tasks.length)} are`;
  return ` The other ${subject} ${joinWords([...labels], "or")}, and will not change.`;
}

// Returns whether a filter selects tasks by their error.
function hasCause({ error, message }) {
  return (error ?? message) !== undefined;
}

// Returns the noun for a task in one of these states: "waiting or retrying task".
function taskNoun(states) {
  if (states.length > LISTED_STATE_COUNT_MAX) return "task";
  const labels = states.map((state) => STATE_LABELS[state]);
  return `${joinWords(labels, "or")} task`;
}

// Describes the conditions of a filter, except its state: " of shop.send in queue mail".
function describeConditions(filter) {
  const { queue, name, unnamed, tag, since, until, text, waits_for: wait } = filter;
  const phrases = [
    name && ` of ${own(name)}`,
    unnamed && " without a name",
    queue && ` in queue ${queue}`,
    tag && ` tagged “${own(tag)}”`,
    since && ` submitted since ${formatDate(since)}`,
    until && ` submitted before ${formatDate(until)}`,
    hasCause(filter) && ` that failed with “${formatCause(filter)}”`,
    text && ` containing “${own(text)}”`,
    wait && ` waiting for ${formatWait(wait)}`,
  ];
  return joinPresent(phrases, "");
}
