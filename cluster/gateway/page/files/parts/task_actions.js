// The buttons beside the title of a task. They depend on its state, on the user's permissions, and
// on which actions the cluster would refuse (`page.data.refused`).

import { navigate, queueUrl } from "./address.js";
import { sendAction } from "./ask.js";
import { actOnTask, confirmForTasks } from "./bulk.js";
import { h, own } from "./dom.js";
import { runAgainButton } from "./functions.js";
import { button } from "./pieces.js";
import { CHILD_WARNING, DELETES_CHILDREN_WARNING } from "./preview.js";
import { signalButton, suggestedRedriveButton } from "./step_actions.js";
import { capitalize, ENDED_STATES, STATE_LABELS } from "./words.js";

export function taskButtons(page) {
  const canRunAgain = page.data.again && page.may("produce");
  return [canRunAgain && runAgainButton(page), buttonsForState(page, page.data.task)];
}

// Lists the names of the undos that a workflow has declared and not run.
export function undoNames(task) {
  return task.undos.map(own).join(", ");
}

function buttonsForState(page, task) {
  if (task.state === "dead") return deadTaskButtons(page, task);
  if (ENDED_STATES.includes(task.state)) return endedTaskButtons(page, task);
  return openTaskButtons(page, task);
}

function deadTaskButtons(page, task) {
  const canCancel = task.undos.length > 0 && page.may("produce");
  const cancelButtons = canCancel && deadWorkflowCancelButtons(page, task);
  if (!page.may("act")) return cancelButtons;
  const refusal = page.data.refused.actions.redrive;
  const needsStep = task.redrive_from || refusal?.reason === "undone";
  return [
    needsStep && suggestedRedriveButton(page, task),
    refusal ? insteadOfRetry(page, task, refusal) : retryDeadButton(page, task),
    cancelButtons,
    deleteDeadButton(page, task),
  ];
}

function endedTaskButtons(page, task) {
  if (!page.may("act")) return null;
  const hasArguments = task.arguments !== null || task.arguments_hidden;
  const isRetriable = task.state !== "completed" && hasArguments && !page.data.workflow;
  const canRetry = isRetriable && !page.data.refused.actions.redrive;
  const confirmRetry = () => confirmForTasks(page, "redrive", [task]);
  const confirmDelete = () => confirmForTasks(page, "delete", [task], () => goToQueue(task));
  return [
    canRetry && labelledButton("Retry", "main", confirmRetry),
    labelledButton("Delete", "danger", confirmDelete),
  ];
}

function openTaskButtons(page, task) {
  const { workflow } = page.data;
  const isDueLater = ["scheduled", "retrying"].includes(task.state) && !task.suspended;
  const canHurry = page.may("act") && !page.data.refused.actions.run_now;
  const canRunNow = isDueLater && canHurry;
  const canMoveAhead = task.state === "ready" && canHurry;
  const needsEncryption = page.data.function?.refuses_clear;
  const takesSignals = workflow && task.name !== "taskq.graph" && !needsEncryption;
  const confirmRunNow = () => confirmForTasks(page, "run_now", [task]);
  const confirmMoveAhead = () => confirmForTasks(page, "move_ahead", [task]);
  return [
    canRunNow && labelledButton("Run now", "main", confirmRunNow),
    canMoveAhead && labelledButton("Move ahead", null, confirmMoveAhead),
    takesSignals && page.may("produce") && signalButton(page, task, workflow.signals),
    page.may("produce") && cancelButton(page, task, workflow),
  ];
}

// Offers the workflow to which the task's retry is left, or says why there is no retry.
function insteadOfRetry(page, task, { reason, text, instead }) {
  if (instead) {
    const onclick = () => confirmForTasks(page, "redrive", [task]);
    return labelledButton("Retry its workflow", "main", onclick);
  }
  const hasOtherWay = reason === "undone" || task.redrive_from;
  return !hasOtherWay && h("small", { key: "no retry" }, `${capitalize(text)}.`);
}

function retryDeadButton(page, task) {
  const step = task.redrive_from;
  let text = "It will be queued again, with its retry count reset.";
  if (page.data.workflow) text += " Steps that have completed do not run again.";
  if (step) text += " Unless its code has changed, it will fail with the same error.";
  if (task.parent) text += CHILD_WARNING;
  const question = { title: "Retry this task?", text, yes: "Retry" };
  const retry = async () => {
    await actOnTask("redrive", task);
    if (!step) return "The task is queued again.";
    return `The task is queued again, but is likely to fail. Then run it again from ${own(step)}.`;
  };
  // If the page offers a redrive from a step, a plain retry is unlikely to help.
  const { redrives } = page.data;
  const isLikelyToHelp = !step && !redrives?.warning && !redrives?.choices.length;
  return labelledButton("Retry", isLikelyToHelp && "main", () => page.confirm(question, retry));
}

function deleteDeadButton(page, task) {
  let text = "It will be deleted permanently, including its arguments.";
  if (page.data.workflow) text += DELETES_CHILDREN_WARNING;
  text += droppedUndosText(task);
  const question = { title: "Delete this task?", text, yes: "Delete" };
  return dangerButton(page, question, async ({ isStopped }) => {
    await actOnTask("delete", task);
    if (!isStopped()) goToQueue(task);
    return "The task is deleted.";
  });
}

function deadWorkflowCancelButtons(page, task) {
  const staysDead = Boolean(page.data.refused.actions.cancel);
  const text = staysDead
    ? "It has died in a commit or an undo, so it stays dead, and no undo runs until you retry it."
    : `Its undos run: ${undoNames(task)}.`;
  const question = { title: "Cancel this workflow?", text, yes: "Cancel workflow" };
  const cancel = async () => {
    const response = await sendAction("cancel", { task: task.id });
    if (response.requested) return "The workflow runs its undos.";
    if (response.state !== "dead") return cancelMessage(response);
    return { text: "No undo has started: the workflow stays dead.", level: "warn" };
  };
  const cancelByForce = async () =>
    cancelMessage(await sendAction("cancel", { task: task.id, force: true }));
  const isCancelledAlready = staysDead && task.cancel_note;
  return [
    !isCancelledAlready && dangerButton(page, question, cancel),
    task.cancel_note && dangerButton(page, forceQuestion(task), cancelByForce),
  ];
}

// Reports on a task that has ended, either by its cancellation or before it.
function cancelMessage({ state }) {
  if (state === "cancelled") return "The task is cancelled.";
  const details = [`It had already ended as ${STATE_LABELS[state]}.`];
  return { text: "The task was not cancelled.", details, level: "warn" };
}

// Draws the button that cancels an open task. A workflow that was already asked to stop is forced
// to.
function cancelButton(page, task, workflow) {
  const isForced = workflow && task.cancel_requested;
  const question = isForced ? forceQuestion(task) : cancelQuestion(task, workflow);
  const body = isForced ? { task: task.id, force: true } : { task: task.id };
  return dangerButton(page, question, async () => {
    const response = await sendAction("cancel", body);
    if (response.requested) return `The ${workflow ? "workflow" : "worker"} is asked to stop.`;
    return cancelMessage(response);
  });
}

function cancelQuestion(task, workflow) {
  if (workflow) {
    return {
      title: "Cancel this workflow?",
      text:
        "Its open children are cancelled, unless they are shielded. " +
        "It runs once more, so that it can undo its steps.",
      yes: "Cancel workflow",
    };
  }
  const text =
    task.state === "leased"
      ? "Its worker is asked to stop. The function may still run to completion."
      : "It will not run. If it has started by then, its worker is asked to stop.";
  return { title: "Cancel this task?", text, yes: "Cancel task" };
}

function forceQuestion(task) {
  const text = "It ends at once, with its children. No code runs, so none of its steps is undone.";
  return {
    title: "Cancel this workflow by force?",
    text: text + droppedUndosText(task),
    yes: "Cancel by force",
  };
}

function droppedUndosText(task) {
  return task.undos.length > 0 ? ` Its pending undos are dropped: ${undoNames(task)}.` : "";
}

function goToQueue(task) {
  navigate(queueUrl(task.queue, { state: task.state }));
}

// Draws a button that asks for confirmation, and then runs a destructive action.
function dangerButton(page, question, action) {
  const onclick = () => page.confirm({ ...question, danger: true }, action);
  return labelledButton(question.yes, "danger", onclick);
}

function labelledButton(label, className, onclick) {
  return button({ key: label, class: className, onclick }, label);
}
