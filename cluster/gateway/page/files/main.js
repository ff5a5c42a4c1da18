// The page: which view the address names, asking for it again and again, and what stands above it.
//
// A view has `title(page)` and `draw(page)`. It may also have:
//   tab             the tab that it belongs to, if that has another name
//   source          the view that the node is asked for, if that has another name
//   acts, above     what is drawn beside the title and below it, also while there are no data
//   open, close     make and end `page.local`, which lasts as long as the address
//   refresh         called after each look
//   changed         called after an action

import { at, current, go } from "./parts/address.js";
import { logIn, logOut, look } from "./parts/ask.js";
import { confirmed } from "./parts/dialog.js";
import { h, own, patch, plain } from "./parts/dom.js";
import { headline, learn, needy } from "./parts/headline.js";
import { empty } from "./parts/pieces.js";
import { duration } from "./parts/words.js";
import { cluster } from "./views/cluster.js";
import { failures } from "./views/failures.js";
import { limits } from "./views/limits.js";
import { names } from "./views/names.js";
import { overview } from "./views/overview.js";
import { queue } from "./views/queue.js";
import { queues } from "./views/queues.js";
import { schedules } from "./views/schedules.js";
import { search } from "./views/search.js";
import { task } from "./views/task.js";
import { tasks } from "./views/tasks.js";
import { workers } from "./views/workers.js";
import { workflows } from "./views/workflows.js";

const EVERY_MS = 2_000;
const HIDDEN_MS = 30_000;
const SAID_MS = 10_000;
// The feature level that brought searches and actions on many tasks.
const SEARCH_LEVEL = 3;

const VIEWS = { overview, tasks, search, queues, queue, names, failures, workflows, task, schedules, limits, workers, cluster };
const TABS = [["", "Overview"], ["tasks", "Tasks"], ["queues", "Queues"], ["names", "Names"], ["failures", "Failures"], ["workflows", "Workflows"], ["schedules", "Schedules"], ["limits", "Limits"], ["workers", "Workers"], ["cluster", "Cluster"]];
// What a key may do -> the roles that allow it, beside admin. "act": on queues; "rule": on all queues at once.
const ROLES = { produce: ["producer"], act: [], rule: [] };

const noCurves = () => ({ submitted: [], completed: [], waiting: [], running: [] });

const page = {
  view: "overview", asked: {}, data: null, head: null, local: null, // what is shown
  curves: noCurves(),
  trouble: null, seenAt: 0, said: null, login: null,
  restricted: () => !["", "*"].includes(page.head.scope),
  // The node refuses the rest anyway. Without keys everybody may do everything.
  may: (what) => ["", "admin", ...ROLES[what]].includes(page.head.role) && !(what === "rule" && page.restricted()),
  canSearch: () => page.head.feature_level >= SEARCH_LEVEL,
  confirm: (question, act) => confirmed(question, act, acted),
  draw,
};
const root = document.getElementById("app");
// These files are in a folder that is named by their content.
const VERSION = import.meta.url.split("/").at(-2);
let timer = 0, round = 0;

function route() {
  const [first, name, asked] = current();
  if (first === "queues" && name) return ["queue", { ...asked, queue: name }];
  if (first === "tasks" && name) return ["task", { ...asked, id: name }];
  return [first === "search" || TABS.some(([path]) => path && path === first) ? first : "overview", asked];
}

function moved() {
  VIEWS[page.view].close?.(page);
  [page.view, page.asked] = route();
  Object.assign(page, { data: null, trouble: null, local: VIEWS[page.view].open?.() });
  draw();
  askNow();
}

function askNow() {
  clearTimeout(timer);
  ask(++round);
}

async function ask(mine) {
  const began = performance.now();
  const view = VIEWS[page.view];
  try {
    const { head, ...data } = await (view.source ? look(view.source, {}) : look(page.view, page.asked));
    if (mine !== round) return;
    if (page.head && head.leader && page.head.leader !== head.leader && !page.said?.details?.length) say({ text: `${head.leader} is now the leader.` });
    learn(page, head);
    Object.assign(page, { head, data, trouble: null, login: null, seenAt: Date.now() });
    view.refresh?.(page);
  } catch (error) {
    if (mine !== round) return;
    if (error.status === 401) forget("");
    else page.trouble = error;
    if (error.status === 404) page.data = null;
  }
  draw();
  if (page.login) return;
  const pause = document.hidden ? HIDDEN_MS : EVERY_MS;
  timer = setTimeout(() => ask(++round), Math.max(EVERY_MS / 4, pause - (performance.now() - began)));
}

// The next key must not see what this one has seen.
function forget(said) {
  round += 1;
  clearTimeout(timer);
  VIEWS[page.view].close?.(page);
  document.querySelector("dialog")?.close();
  Object.assign(page, { login: page.login ?? { said }, head: null, data: null, said: null, curves: noCurves(), local: VIEWS[page.view].open?.() });
}

function acted(result) {
  if (page.login) return;
  say(typeof result === "string" ? { text: result, level: "good" } : result);
  VIEWS[page.view].changed?.(page);
  askNow();
}

// A result with skipped tasks or an error stays until it is closed.
function say(said) {
  page.said = said;
  draw();
  if (said && !said.details?.length && said.level !== "bad") setTimeout(() => page.said === said && say(null), SAID_MS);
}

function result() {
  const { text, details = [], level = "" } = page.said ?? {};
  return h("div", { key: "said", role: "status", class: page.said ? `notice said ${level}` : "unseen" }, page.said && [
    h("div", {}, h("p", {}, text), details.length > 0 && h("ul", { tabindex: 0 }, details.map((one) => h("li", {}, one)))),
    h("button", { type: "button", "aria-label": "Close this message", onclick: () => say(null) }, "✕"),
  ]);
}

function trouble() {
  const { trouble: error, head, seenAt } = page;
  if (!error) return null;
  const seen = page.data ? ` The data shown is ${duration(Date.now() - seenAt)} old.` : "";
  if (error.status) return h("p", { key: "trouble", class: "notice bad" }, h("span", { role: "alert" }, error.message), seen);
  return h("p", { key: "trouble", class: "notice bad" }, `${head?.node ?? "This node"} is not responding. Retrying.${seen}`);
}

function header() {
  const tab = VIEWS[page.view].tab ?? page.view;
  const find = (event) => {
    event.preventDefault();
    const q = event.target.elements.q.value.trim();
    if (q && page.view === "search" && q === page.asked.q) moved();
    else if (q) go(at("search", { q }));
  };
  const leave = () => logOut().then(() => forget("You are logged out."), (error) => say({ text: error.message, level: "bad" })).then(draw);
  return h("header", { key: "header" }, h("b", {}, "taskq"),
    h("nav", { "aria-label": "Views" }, TABS.map(([path, text]) => h("a", { href: at(path), "aria-current": path === tab && "page" }, text))),
    h("form", { role: "search", onsubmit: find }, h("input", {
      type: "search", id: "search", name: "q", value: page.view === "search" ? page.asked.q : "", dir: "auto", maxlength: 500, autocomplete: "off", spellcheck: "false",
      "aria-label": "Find a task by its id, a tag or any text", "aria-keyshortcuts": "/", placeholder: "Search tags, ids, text",
    })),
    page.head?.login && h("button", { type: "button", onclick: leave }, "Log out"));
}

function draw() {
  const { head, data } = page;
  if (page.login) {
    document.title = "Log in · taskq";
    return patch(root, [h("main", { key: "login", class: "login" }, login())]);
  }
  const view = VIEWS[page.view];
  const title = view.title(page);
  document.title = plain(`${title ?? "Overview"} · taskq`);
  patch(root, [
    h("a", { class: "skip", href: "#title", onclick: (event) => { event.preventDefault(); document.getElementById("title").focus(); } }, "Skip to content"),
    header(),
    h("main", { key: "view" },
      h("div", { key: "top", class: "top" },
        h("h1", { id: "title", tabindex: -1 }, title ?? (head ? headline(page) : "Loading…")),
        h("div", { key: page.view, class: "acts" }, view.acts?.(page)),
        h("p", { class: head?.level === "good" ? "soft" : "warn" }, head && title && [headline(page), needy(head), ". "], head?.cluster,
          head && page.restricted() && ` Your key is restricted to the queues ${own(head.scope)}.`, head?.role === "viewer" && " Your key can only view.")),
      result(),
      trouble(),
      head && head.files !== VERSION && h("p", { key: "version", class: "notice warn" }, "This node has a different version of the page. ",
        h("button", { type: "button", onclick: () => location.reload() }, "Reload")),
      view.above?.(page),
      data ? view.draw(page) : !page.trouble && empty("Loading…")),
  ]);
}

function login() {
  const submit = async (event) => {
    event.preventDefault();
    const field = event.target.elements.key;
    try {
      await logIn(field.value);
      field.value = "";
      page.login = null;
      moved();
    } catch (error) {
      page.login = { said: error.message };
      draw();
    }
  };
  return h("section", {}, h("form", { onsubmit: submit },
    h("h1", {}, "taskq"),
    h("label", { for: "key" }, "API key"),
    h("input", { id: "key", name: "key", type: "password", autocomplete: "current-password", required: true, maxlength: 500 }),
    h("button", { class: "main" }, "Log in"),
    h("p", { role: "status", class: "err" }, page.login.said)));
}

addEventListener("hashchange", () => {
  const before = page.view;
  document.querySelector("dialog")?.close();
  moved();
  // The focus stays in the field that was changed.
  if (page.view === before && document.activeElement.matches("input, select, form button")) return;
  document.getElementById("title")?.focus();
  scrollTo(0, 0);
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || page.login || event.target.closest("input:not([type=checkbox]), select, dialog")) return;
  event.preventDefault();
  document.getElementById("search").select();
});
document.addEventListener("visibilitychange", () => { if (!document.hidden && !page.login) askNow(); });
moved();
