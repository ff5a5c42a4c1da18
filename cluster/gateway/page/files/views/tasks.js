// The list of tasks, with a filter, a selection, and actions on either.
//
// A list that one request fills is reloaded with each poll. It stays as it is while the user works
// with its rows, and so does a list that needed a longer search.

import { viewUrl } from "../parts/address.js";
import {
  ACTIONS,
  applicableStates,
  appliesTo,
  confirmForFilter,
  confirmForTasks,
} from "../parts/bulk.js";
import { h } from "../parts/dom.js";
import { isCurrent } from "../parts/freshness.js";
import { button, cursorPager, emptyNote, noneNote } from "../parts/pieces.js";
import { Scan, scanStatus } from "../parts/scan.js";
import { loadSuggestions, suggestionLinks } from "../parts/suggestions.js";
import {
  currentFilter,
  filterForm,
  hasConditions,
  hasUnappliedChanges,
} from "../parts/task_filter.js";
import { taskTable } from "../parts/task_table.js";
import { atLeast, formatCount, timeElement } from "../parts/words.js";

const UNAPPLIED_FILTER_QUESTION = {
  title: "Apply the filter first",
  text: "The filter has changes that are not applied. Press Apply, check the list, and try again.",
  yes: null,
};

export const tasksView = {
  source: "head",
  title: () => "Tasks",
  open: () => ({
    search: null, // the Scan whose tasks are shown
    nextSearch: null, // the Scan that will replace it, until its first page arrives
    counter: null, // the Scan that counts all matching tasks
    suggestions: null, // other values for the conditions, if no task matches
    selectedIds: new Set(),
    isPaused: false, // whether the user has pressed "Hold"
    showsAllFields: false, // whether the user has pressed "More filters"
  }),
  close: stopScans,
  refresh,
  changed(page) {
    stopScans(page);
    page.local.counter = null;
    reload(page);
  },
  above: (page) => page.head && filterForm(page),
  draw,
};

function stopScans({ local }) {
  local.nextSearch?.stop();
  local.search?.stop();
  local.counter?.stop();
}

function refresh(page) {
  const { local } = page;
  if (local.nextSearch) return;
  if (!local.search) reload(page);
  else if (isCheapToReload(local) && !isInUse(local)) reload(page, () => !isInUse(local));
}

// Returns whether the user has paused the list, or is working with its rows.
function isHeld({ isPaused, selectedIds }) {
  const hasFocus = Boolean(document.querySelector("table.tasks :focus"));
  return isPaused || selectedIds.size > 0 || hasFocus;
}

function isInUse(local) {
  return isHeld(local) || Boolean(document.querySelector("dialog"));
}

// Returns whether the list and its count took at most one request each, and searched no text.
function isCheapToReload({ search, counter }) {
  const isQuickSearch = search.pageCount <= 1 && search.isFinished && !search.isRunning;
  const isLongCount = counter?.isRunning || counter?.pageCount > 1;
  return isQuickSearch && !search.filter.text && !isLongCount;
}

// Reads the list again. The old rows stay until the first page of new ones arrives, and are
// replaced only if `isStillWanted()` is true then.
async function reload(page, isStillWanted = () => true) {
  const { local } = page;
  const search = new Scan("tasks", { ...currentFilter(page), after: page.query.after }, page.draw);
  local.nextSearch?.stop();
  local.nextSearch = search;
  await search.run(1);
  const isSuperseded = local.nextSearch !== search || page.local !== local;
  if (isSuperseded) return;
  local.nextSearch = null;
  if (!isStillWanted()) return;
  // If the node does not respond, the old rows are more useful than none.
  const isUnanswered = search.error && !search.error.status;
  if (isUnanswered && local.search) return;
  replaceSearch(local, search);
  page.draw();
  if (search.error) return;
  if (search.tasks.length === 0) loadSuggestions(page);
  if (!search.isFinished) search.run();
  if (!showsAllMatches(page)) recount(page);
}

// Shows the tasks of another search, and deselects those that are no longer listed.
function replaceSearch(local, search) {
  local.search?.stop();
  local.search = search;
  const listedIds = new Set(search.tasks.map((task) => task.id));
  for (const id of local.selectedIds) {
    if (!listedIds.has(id)) local.selectedIds.delete(id);
  }
}

function showsAllMatches(page) {
  return page.local.search.isComplete && !page.query.after;
}

// Counts the matching tasks with one request. The user can ask to count the rest.
async function recount(page) {
  const { local } = page;
  const counter = new Scan("count", currentFilter(page), page.draw);
  await counter.run(1);
  if (local.counter?.isRunning) return;
  local.counter = counter;
  page.draw();
}

function draw(page) {
  const { search, selectedIds } = page.local;
  if (!search) return emptyNote("Loading…");
  const title = hasConditions(search.filter) ? "Matching tasks" : "All tasks";
  const hasTasks = search.tasks.length > 0;
  const toolbar = hasTasks && actionToolbar(page);
  const nextCursor = search.isFull && search.cursor;
  const urlAfter = (after) => viewUrl("tasks", { ...search.filter, after });
  return h(
    "section",
    { key: "tasks" },
    h("h2", {}, title, totalCount(page), search.startedAt > 0 && reloadControl(page)),
    toolbar,
    scanStatus(search),
    hasTasks && taskTable(page, search.tasks, toolbar ? selectedIds : null),
    !hasTasks && search.isComplete && noneNote(page, noTasksText(page)),
    !hasTasks && suggestionLinks(page),
    cursorPager(page, nextCursor, urlAfter, "Older"),
  );
}

function noTasksText(page) {
  if (page.query.after) return "There are no older tasks.";
  return hasConditions(page.local.search.filter) ? "No task matches this filter." : "No tasks yet.";
}

// Draws the number of matching tasks. If it is not known yet, a button counts them all.
function totalCount(page) {
  const { search, counter } = page.local;
  if (showsAllMatches(page)) return h("span", {}, formatCount(search.tasks.length));
  if (counter?.isComplete) return h("span", {}, formatCount(counter.matchCount));
  const knownCount = Math.max(search.tasks.length, counter?.matchCount ?? 0);
  return [
    knownCount > 0 && h("span", {}, atLeast(knownCount, false)),
    counter && search.isFull && countButton(counter),
    counter?.error && h("span", { class: "err" }, counter.error.message),
  ];
}

function countButton(counter) {
  const label = counter.isRunning ? "Stop counting" : "Count all";
  return button({ key: "count", onclick: () => counter.toggle() }, label);
}

// Says whether the list reloads by itself, with the button that holds or reloads it.
function reloadControl(page) {
  const { local } = page;
  const isLive = isCheapToReload(local) && !isHeld(local) && isCurrent(page);
  const onclick = () => {
    local.isPaused = isLive;
    if (!isLive) reload(page);
    page.draw();
  };
  const readAt = timeElement(local.search.startedAt, page.head.now);
  return h(
    "span",
    { key: "fresh", class: "acts" },
    isLive ? "Live" : h("span", {}, "As of ", readAt),
    button({ onclick }, isLive ? "Hold" : "Refresh"),
  );
}

// Draws the buttons that act on the selected tasks or, if there are none, on all that match.
function actionToolbar(page) {
  if (!page.may("act")) return null;
  const filter = currentFilter(page);
  const { search, selectedIds } = page.local;
  const selectedTasks = search.tasks.filter((task) => selectedIds.has(task.id));
  const actions = Object.keys(ACTIONS).filter((action) => {
    if (selectedTasks.some((task) => appliesTo(action, task))) return true;
    if (ACTIONS[action].needsSelection) return false;
    return applicableStates(action, filter, search.tasks).length > 0;
  });
  if (actions.length === 0) return null;
  const className = `toolbar ${selectedTasks.length > 0 ? "selected" : ""}`;
  return h(
    "div",
    { key: "toolbar", class: className },
    h("b", { role: "status" }, toolbarText(filter, selectedTasks.length)),
    actions.map((action) => toolbarButton(page, action, filter, selectedTasks)),
  );
}

function toolbarText(filter, selectedCount) {
  if (selectedCount > 0) return `${formatCount(selectedCount)} selected`;
  if (hasConditions(filter)) return "Act on all that match, or select some";
  return "Act on all tasks, or select some";
}

function toolbarButton(page, action, filter, selectedTasks) {
  const { label, danger } = ACTIONS[action];
  const { search, selectedIds } = page.local;
  const states = applicableStates(action, filter, search.tasks);
  const hasSelection = selectedTasks.length > 0;
  const onclick = () => {
    if (hasSelection) confirmForTasks(page, action, selectedTasks, () => selectedIds.clear());
    else if (hasUnappliedChanges(filter)) page.confirm(UNAPPLIED_FILTER_QUESTION);
    else confirmForFilter(page, action, filter, { states });
  };
  const properties = {
    key: action,
    class: danger && "danger",
    disabled: hasSelection && !selectedTasks.some((task) => appliesTo(action, task)),
    "aria-label": `${label} ${hasSelection ? "the selected tasks" : "all that match"}`,
    onclick,
  };
  return button(properties, label);
}
