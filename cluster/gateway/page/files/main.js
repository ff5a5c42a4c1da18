// Runs the web UI: picks the view that the address names, polls the node for its data, and draws
// it.
//
// A *view* is an object with the functions `title(page)` and `draw(page)`. It may also have:
//   tab             the tab that it belongs to, if that has another name
//   source          the view whose data it fetches, if that has another name
//   actions, above  draw what is beside the title and below it, even before there are data
//   open, close     create and release `page.local`, which lasts until the address changes
//   refresh         called after each poll
//   changed         called after an action

import { currentAddress, navigate, viewUrl } from "./parts/address.js";
import { fetchView } from "./parts/ask.js";
import { openDialog } from "./parts/dialog.js";
import { h, own, patch, plainText } from "./parts/dom.js";
import { ageMark, ageNotice, isCurrent, isCutOff, LastSeen } from "./parts/freshness.js";
import { extendCurves, headline, queuesNeedingAttention } from "./parts/headline.js";
import { endLogin, loginForm, refusalMessage } from "./parts/login.js";
import { button, emptyNote, restrictionText } from "./parts/pieces.js";
import { changePlace } from "./parts/place.js";
import { clusterView } from "./views/cluster.js";
import { failuresView } from "./views/failures.js";
import { limitsView } from "./views/limits.js";
import { namesView } from "./views/names.js";
import { overviewView } from "./views/overview.js";
import { queueView } from "./views/queue.js";
import { queuesView } from "./views/queues.js";
import { schedulesView } from "./views/schedules.js";
import { searchView } from "./views/search.js";
import { taskView } from "./views/task.js";
import { tasksView } from "./views/tasks.js";
import { workersView } from "./views/workers.js";
import { workflowsView } from "./views/workflows.js";

const POLL_MS = 2_000;
const HIDDEN_TAB_POLL_MS = 30_000;
// The shortest pause between two polls, however long the first one took.
const POLL_PAUSE_MIN_MS = POLL_MS / 4;
// How often the page checks the age of its data.
const AGE_CHECK_MS = 1_000;
// How long a message about a successful action is shown.
const MESSAGE_MS = 10_000;
// The hash of the UI's files, which is the name of the folder that they are served from.
const FILES_VERSION = import.meta.url.split("/").at(-2);

const VIEWS = {
  overview: overviewView,
  tasks: tasksView,
  search: searchView,
  queues: queuesView,
  queue: queueView,
  names: namesView,
  failures: failuresView,
  workflows: workflowsView,
  task: taskView,
  schedules: schedulesView,
  limits: limitsView,
  workers: workersView,
  cluster: clusterView,
};
// The path and the label of each tab.
const TABS = [
  ["", "Overview"],
  ["tasks", "Tasks"],
  ["queues", "Queues"],
  ["names", "Names"],
  ["failures", "Failures"],
  ["workflows", "Workflows"],
  ["schedules", "Schedules"],
  ["limits", "Limits"],
  ["workers", "Workers"],
  ["cluster", "Cluster"],
];
// The roles that have each permission. The role is "" in a cluster without API keys.
const ROLES_BY_PERMISSION = {
  produce: ["", "admin", "producer"],
  act: ["", "admin"], // change queues and their tasks
  rule: ["", "admin"], // change limits, blocks and lanes, which apply to all queues
};

// The state of the UI, which every view receives.
const page = {
  viewName: "overview",
  query: {}, // the parameters in the address
  head: null, // the cluster's summary, which comes with the data of every view
  data: null, // the view's data from the last poll
  local: null, // the view's own state
  curves: emptyCurves(), // figures that were recorded while the page was open
  refusal: null, // the error with which the node has refused the view, as for an unknown task
  pollError: null, // why the last poll has failed
  polledAt: 0, // when the last poll succeeded
  dataAt: 0, // when `data` arrived
  isRecalled: false, // whether `data` and `local` are from an earlier visit of the view
  message: null, // the result of the last action: {text, level, details}
  login: null, // a message like `message`, while the login form is shown
  isRestricted,
  may,
  confirm: (question, action) => openDialog(question, action, finishAction),
  draw,
};
const root = document.getElementById("app");
const lastSeen = new LastSeen();
let pollTimer = 0;
// Identifies the latest poll. The responses to earlier polls are ignored.
let latestPollNumber = 0;

function emptyCurves() {
  return { submitted: [], completed: [], waiting: [], running: [] };
}

// Returns whether the user's key is restricted to some queues.
function isRestricted() {
  return !["", "*"].includes(page.head.scope);
}

// Returns whether the user's key has a permission. This only hides buttons: the node enforces it.
function may(permission) {
  if (permission === "rule" && isRestricted()) return false;
  return ROLES_BY_PERMISSION[permission].includes(page.head.role);
}

function currentView() {
  return VIEWS[page.viewName];
}

// Returns the name of the view that the address selects, and its parameters.
function route() {
  const { section, name, query } = currentAddress();
  if (section === "queues" && name) return { viewName: "queue", query: { ...query, queue: name } };
  if (section === "tasks" && name) return { viewName: "task", query: { ...query, id: name } };
  const isTab = section !== "" && TABS.some(([path]) => path === section);
  if (isTab || section === "search") return { viewName: section, query };
  return { viewName: "overview", query };
}

// Closes the current view, and opens the view that the address selects.
function openView() {
  currentView().close?.(page);
  lastSeen.remember(viewKey(), page);
  const { viewName, query } = route();
  page.viewName = viewName;
  page.query = query;
  page.data = null;
  page.refusal = null;
  page.isRecalled = false;
  page.local = currentView().open?.();
  if (isCutOff(page)) recallData();
  draw();
  pollNow();
}

function viewKey() {
  return JSON.stringify([page.viewName, page.query]);
}

// Shows what this view had when the user last saw it, for want of current data.
function recallData() {
  const seen = lastSeen.recall(viewKey());
  if (seen) Object.assign(page, seen, { isRecalled: true });
}

// Replaces the view's recalled state, whose searches and streams were stopped long ago.
function reopenRecalledView() {
  currentView().close?.(page);
  page.local = currentView().open?.();
  page.isRecalled = false;
}

function pollNow() {
  clearTimeout(pollTimer);
  poll();
}

// Fetches the data of the current view, draws them, and schedules the next poll.
async function poll() {
  latestPollNumber += 1;
  const pollNumber = latestPollNumber;
  const startedAt = performance.now();
  const view = currentView();
  try {
    const response = await fetchData(view);
    if (pollNumber !== latestPollNumber) return;
    storeResponse(response);
    if (page.data) view.refresh?.(page);
  } catch (error) {
    if (pollNumber !== latestPollNumber) return;
    if (error.status === 401) showLogin(refusalMessage(page, error));
    else page.pollError = error;
    if (!page.data && !page.refusal) recallData();
  }
  draw();
  if (page.login) return;
  const intervalMs = document.hidden ? HIDDEN_TAB_POLL_MS : POLL_MS;
  const elapsedMs = performance.now() - startedAt;
  pollTimer = setTimeout(poll, Math.max(POLL_PAUSE_MIN_MS, intervalMs - elapsedMs));
}

// Fetches the data of a view. If the node refuses them, the cluster's summary is still refreshed.
async function fetchData(view) {
  try {
    const request = view.source ? fetchView(view.source, {}) : fetchView(page.viewName, page.query);
    const { head, ...data } = await request;
    return { head, data, refusal: null };
  } catch (error) {
    if (![400, 403, 404].includes(error.status)) throw error;
    const { head } = await fetchView("head", {});
    return { head, data: null, refusal: error };
  }
}

function storeResponse({ head, data, refusal }) {
  const hasNewLeader = page.head && head.leader && page.head.leader !== head.leader;
  const showsDetails = page.message?.details?.length > 0;
  if (hasNewLeader && !showsDetails) showMessage({ text: `${head.leader} is now the leader.` });
  if (page.isRecalled) reopenRecalledView();
  extendCurves(page, head);
  page.head = head;
  page.data = data;
  page.refusal = refusal;
  page.pollError = null;
  page.login = null;
  page.polledAt = Date.now();
  page.dataAt = page.polledAt;
}

// Stops polling and asks for a key. It discards all data, because the next key must not see them.
function showLogin(message) {
  latestPollNumber += 1;
  clearTimeout(pollTimer);
  currentView().close?.(page);
  closeDialog();
  page.login ??= message;
  page.head = null;
  page.data = null;
  page.message = null;
  page.pollError = null;
  page.curves = emptyCurves();
  lastSeen.clear();
  page.local = currentView().open?.();
}

function closeDialog() {
  document.querySelector("dialog")?.close();
}

// Shows the result of an action, and reloads the view. A plain string reports a success.
function finishAction(result) {
  if (page.login) return;
  showMessage(typeof result === "string" ? { text: result, level: "good" } : result);
  currentView().changed?.(page);
  pollNow();
}

// Shows a message above the view. An error, or a message with details, stays until it is closed.
function showMessage(message) {
  page.message = message;
  draw();
  const staysOpen = message.details?.length > 0 || message.level === "bad";
  if (staysOpen) return;
  setTimeout(() => {
    if (page.message === message) closeMessage();
  }, MESSAGE_MS);
}

function closeMessage() {
  page.message = null;
  draw();
}

function draw() {
  if (page.login) {
    document.title = "Log in · taskq";
    patch(root, [h("main", { key: "login", class: "login" }, loginForm(page, startSession))]);
    return;
  }
  const view = currentView();
  const title = view.title(page);
  document.title = plainText(`${title ?? "Overview"} · taskq`);
  const main = h(
    "main",
    { key: "view" },
    titleBar(view, title),
    messageBox(),
    ageNotice(page),
    refusalNotice(),
    versionNotice(),
    view.above?.(page),
    viewContent(view),
  );
  patch(root, [skipLink(), header(), main]);
}

function viewContent(view) {
  if (page.data) return view.draw(page);
  return page.pollError || page.refusal ? null : emptyNote("Loading…");
}

function skipLink() {
  const onclick = (event) => {
    event.preventDefault();
    document.getElementById("title").focus();
  };
  return h("a", { class: "skip", href: "#title", onclick }, "Skip to content");
}

function header() {
  const currentTab = currentView().tab ?? page.viewName;
  const tabs = TABS.map(([path, label]) =>
    h("a", { href: viewUrl(path), "aria-current": path === currentTab && "page" }, label),
  );
  return h(
    "header",
    { key: "header" },
    h("b", {}, "taskq"),
    ageMark(page),
    h("nav", { "aria-label": "Views" }, tabs),
    searchForm(),
    page.head?.login && button({ onclick: endSession }, "Log out"),
  );
}

function searchForm() {
  const input = h("input", {
    type: "search",
    id: "search",
    name: "q",
    value: page.viewName === "search" ? page.query.q : "",
    dir: "auto",
    maxlength: 500,
    autocomplete: "off",
    spellcheck: "false",
    "aria-label": "Find a task by its id, a tag or any text",
    "aria-keyshortcuts": "/",
    placeholder: "Search tags, ids, text",
  });
  return h("form", { role: "search", onsubmit: submitSearch }, input);
}

function submitSearch(event) {
  event.preventDefault();
  const text = event.target.elements.q.value.trim();
  if (!text) return;
  // Repeating a search does not change the address, so no event would reopen the view.
  const isRepeated = page.viewName === "search" && text === page.query.q;
  if (isRepeated) openView();
  else navigate(viewUrl("search", { q: text }));
}

// Draws the title, the view's buttons and the cluster's status. The overview has no title of its
// own, so the headline takes its place.
function titleBar(view, title) {
  const { head } = page;
  const heading = title ?? (head || page.pollError ? headline(page) : "Loading…");
  // A node that knows a leader, but gets no answer from it, cannot judge the cluster's health.
  const knowsHealth = head && (isCurrent(page) || (!isCutOff(page) && !head.leader));
  const status = head && [
    title && [headline(page), isCurrent(page) && queuesNeedingAttention(head), ". "],
    knowsHealth && head.cluster,
    isRestricted() && ` Your key is restricted to the queues ${own(head.scope)}.`,
    head.role === "viewer" && " Your key can only view.",
  ];
  return h(
    "div",
    { key: "top", class: "top" },
    h("h1", { id: "title", tabindex: -1 }, heading),
    h("div", { key: page.viewName, class: "acts" }, view.actions?.(page)),
    h("p", { class: head?.level === "good" && knowsHealth ? "soft" : "warn" }, status),
  );
}

// Draws `page.message`. The element always exists, so that screen readers announce its changes.
function messageBox() {
  if (!page.message) return h("div", { key: "said", role: "status", class: "unseen" });
  const { text, details = [], level = "" } = page.message;
  const items = details.map((detail) => h("li", {}, detail));
  return h(
    "div",
    { key: "said", role: "status", class: `notice said ${level}` },
    h("div", {}, h("p", {}, text), items.length > 0 && h("ul", { tabindex: 0 }, items)),
    button({ "aria-label": "Close this message", onclick: closeMessage }, "✕"),
  );
}

function refusalNotice() {
  const { refusal } = page;
  if (!refusal) return null;
  // The node reports what a restricted key may not see as missing.
  const mayBeHidden = refusal.status === 404 && isRestricted();
  const text = mayBeHidden
    ? `Your key sees nothing at this address. ${restrictionText(page)}`
    : refusal.message;
  return h("p", { key: "refusal", class: "notice bad", role: "alert" }, text);
}

function versionNotice() {
  if (!page.head || page.head.files === FILES_VERSION) return null;
  return h(
    "p",
    { key: "version", class: "notice warn" },
    "This node has a different version of the page. ",
    button({ onclick: () => location.reload() }, "Reload"),
  );
}

function startSession() {
  openView();
  document.getElementById("title").focus();
}

function endSession() {
  const onLoggedOut = (message) => {
    showLogin(message);
    draw();
  };
  endLogin(onLoggedOut, showMessage);
}

function onAddressChange() {
  closeDialog();
  changePlace(() => {
    const previousViewName = page.viewName;
    openView();
    return page.viewName === previousViewName;
  });
}

// Moves the focus to the search box when the user presses "/".
function onKeyDown(event) {
  const isShortcut = event.key === "/" && !event.ctrlKey && !event.metaKey;
  if (!isShortcut || page.login) return;
  const isTyping = event.target.closest("input:not([type=checkbox]), select, dialog");
  if (isTyping) return;
  event.preventDefault();
  document.getElementById("search").select();
}

function onVisibilityChange() {
  if (!document.hidden && !page.login) pollNow();
}

// Keeps the age of old data counting, also while a request hangs.
function drawAge() {
  if (!document.hidden && !page.login && isCutOff(page)) draw();
}

setInterval(drawAge, AGE_CHECK_MS);
addEventListener("hashchange", onAddressChange);
addEventListener("keydown", onKeyDown);
document.addEventListener("visibilitychange", onVisibilityChange);
openView();
