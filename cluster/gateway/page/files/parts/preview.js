// Asks the cluster what an action would do to some tasks, and words that for the action's question.
//
// A question warns only of what concerns its tasks. If there are too many to examine, it warns of
// all that may concern them.

import { taskUrl } from "./address.js";
import { fetchScanPage } from "./ask.js";
import { own } from "./dom.js";
import { link } from "./pieces.js";
import { capitalize, formatCount } from "./words.js";

// At most this many pages of a filter's tasks are examined. A page has up to 200 tasks.
const PAGE_COUNT_MAX = 50;
const LISTED_WORKFLOW_COUNT_MAX = 5;

// Warnings that are appended to the text of a question.
export const CHILD_WARNING =
  " The child of a workflow runs again even if the workflow has ended, for example with a refund.";
export const DELETES_CHILDREN_WARNING =
  " The children of workflows are deleted too, even dead letters.";
const DROPS_UNDOS_WARNING =
  " Pending undos of workflows are dropped. To run them, cancel those workflows first.";
const CANCELS_WORKFLOWS_WARNING =
  " Workflows are asked to stop, and run once more, so that they can undo their steps.";
const PURGE_WARNING = " Workflows end with their children, and cannot undo their steps.";
const PURGE_UNDOS_WARNING = " Those with undos pending are asked to stop instead, and run them.";

export class Preview {
  isComplete = true; // whether all tasks were examined
  skippedCount = 0;
  #acceptedCount = 0;
  #skippedByReason = new Map();
  // The dead workflows to which skipped children are left, by id. Each is {id, name, is_accepted}.
  #workflows = new Map();
  // What is among the tasks that would be accepted.
  #found = { has_children: false, has_workflows: false, has_undos: false };
  #isSingle = false;

  // `action` is the cluster's name for the action.
  constructor(page, action) {
    this.action = action;
    this.clusterMayHaveWorkflows = page.head.may_have_workflows;
  }

  get skipsAll() {
    return this.isComplete && this.#acceptedCount === 0 && this.skippedCount > 0;
  }

  async examineTasks(tasks, { isSingle }) {
    this.#isSingle = isSingle;
    const ids = tasks.map((task) => task.id).join(",");
    await this.#examine(isSingle ? { ids, by_id: 1 } : { ids });
  }

  // Examines the first tasks of some filters, which match `total` tasks together.
  async examineFilters(filters, total, { report, isStopped }) {
    let pageCount = 0;
    for (const filter of filters) {
      let cursor = null;
      do {
        if (pageCount === PAGE_COUNT_MAX || isStopped()) this.isComplete = false;
        if (!this.isComplete) return;
        report("Checking…", this.#acceptedCount + this.skippedCount, total);
        cursor = await this.#examine({ ...filter, after: cursor });
        pageCount += 1;
      } while (cursor);
    }
  }

  retriableWorkflows() {
    return [...this.#workflows.values()].filter((workflow) => workflow.is_accepted);
  }

  warnings() {
    const isPossible = !this.isComplete && this.clusterMayHaveWorkflows;
    const children = isPossible || this.#found.has_children;
    const workflows = isPossible || this.#found.has_workflows;
    const undos = isPossible || this.#found.has_undos;
    const warningsByAction = {
      redrive: [children && CHILD_WARNING],
      cancel: [workflows && CANCELS_WORKFLOWS_WARNING],
      delete: [workflows && DELETES_CHILDREN_WARNING, undos && DROPS_UNDOS_WARNING],
      purge: [workflows && PURGE_WARNING, undos && PURGE_UNDOS_WARNING],
    };
    return warningsByAction[this.action] ?? [];
  }

  // Says which tasks would be skipped, and links to their workflows.
  notes() {
    const skips = [...this.#skippedByReason].map(([reason, count]) => {
      if (this.#isSingle) return `${own(capitalize(reason))}.`;
      return `${formatCount(count)} will be skipped: ${own(reason)}.`;
    });
    return [...skips, ...this.workflowNotes()];
  }

  workflowNotes() {
    const workflows = [...this.#workflows.values()];
    const notes = workflows.slice(0, LISTED_WORKFLOW_COUNT_MAX).map((workflow) => {
      const label = `${own(workflow.name)} ${workflow.id}`;
      const remark = !workflow.is_accepted && " cannot simply be retried; open it to see why.";
      return ["The dead workflow ", link(taskUrl(workflow.id), label), remark];
    });
    const unlistedCount = workflows.length - notes.length;
    return unlistedCount > 0 ? [...notes, `${formatCount(unlistedCount)} more`] : notes;
  }

  // Examines one page of tasks, and returns the cursor of the next.
  async #examine(parameters) {
    const response = await fetchScanPage("preview", { ...parameters, action: this.action });
    if (!response.is_known) {
      this.isComplete = false;
      return null;
    }
    this.#acceptedCount += response.accepted;
    for (const name of Object.keys(this.#found)) this.#found[name] ||= response[name];
    for (const workflow of response.instead) this.#workflows.set(workflow.id, workflow);
    for (const [reason, count] of response.skipped) {
      this.skippedCount += count;
      this.#skippedByReason.set(reason, count + (this.#skippedByReason.get(reason) ?? 0));
    }
    return response.after;
  }
}
