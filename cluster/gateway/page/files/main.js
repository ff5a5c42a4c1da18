// The page: which view the address names, asking for it again and again, and what stands above it.

import { logIn, logOut, look } from "./ask.js";
import { cluster } from "./cluster.js";
import { confirmed } from "./dialog.js";
import { h, patch } from "./dom.js";
import { failures } from "./failures.js";
import { limits } from "./limits.js";
import { overview } from "./overview.js";
import { queue, queueAt, queues } from "./queues.js";
import { schedules } from "./schedules.js";
import { task } from "./task.js";
import { workers } from "./workers.js";
import { counted, duration, rate } from "./words.js";

const EVERY_MS = 2_000;
const HIDDEN_MS = 30_000;
// Looks that the curves keep: two hours.
const LOOKS_MAX = 3_600;
const SAID_MS = 10_000;
const ID = /^[0-9a-f]{8}-?([0-9a-f]{4}-?){3}[0-9a-f]{12}$/i;

const VIEWS = { overview, queues, queue, failures, task, schedules, limits, workers, cluster };
const TABS = [["", "Overview"], ["queues", "Queues"], ["failures", "Failures"], ["schedules", "Schedules"], ["limits", "Limits"], ["workers", "Workers"], ["cluster", "Cluster"]];

const page = {
  view: "overview", asked: {}, data: null, head: null, // what is shown
  curves: { submitted: [], completed: [], waiting: [], running: [] },
  trouble: null, seenAt: 0, said: "", login: null,
  // What the key allows; the node refuses the rest anyway. Without keys everybody may do everything.
  // "produce": what producers may; "act": on queues; "rule": on all queues at once.
  may: (what) => ["", "admin", ...(what === "produce" ? ["producer"] : [])].includes(page.head.role) && (what !== "rule" || ["", "*"].includes(page.head.scope)),
  at, go: (address) => { location.hash = address; },
  confirm: (ask, act) => confirmed(ask, act, (said) => { say(said); askNow(); }),
};
const root = document.getElementById("app");
// These files are in a folder that is named by their content.
const VERSION = import.meta.url.split("/").at(-2);
let timer = 0, round = 0;

// The address of a view: "#/queues?find=mail".
function at(path, asked = {}) {
  const query = new URLSearchParams(Object.entries(asked).filter(([, value]) => value));
  return `#/${path}${query.size ? `?${query}` : ""}`;
}

function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const [first, ...rest] = path.split("/");
  const asked = Object.fromEntries(new URLSearchParams(query));
  const name = rest.length ? decodeURIComponent(rest.join("/")) : "";
  if (first === "queues" && name) return ["queue", { ...asked, queue: name }];
  if (first === "tasks" && name) return ["task", { id: name }];
  return [VIEWS[first] && first !== "queue" && first !== "task" ? first : "overview", asked];
}

function moved() {
  [page.view, page.asked] = route();
  page.data = null;
  page.trouble = null;
  draw();
  askNow();
}

function askNow() {
  clearTimeout(timer);
  ask(++round);
}

async function ask(mine) {
  const began = performance.now();
  try {
    const { head, ...data } = await look(page.view, page.asked);
    if (mine !== round) return;
    if (page.head && head.leader && page.head.leader !== head.leader) say(`${head.leader} is now the leader.`);
    learn(head);
    Object.assign(page, { head, data, trouble: null, login: null, seenAt: Date.now() });
  } catch (error) {
    if (mine !== round) return;
    if (error.status === 401) page.login ??= { said: "" };
    else page.trouble = error;
  }
  draw();
  if (page.login) return;
  const pause = document.hidden ? HIDDEN_MS : EVERY_MS;
  timer = setTimeout(() => ask(++round), Math.max(EVERY_MS / 4, pause - (performance.now() - began)));
}

// What happened a second since the last look.
function learn(head) {
  const before = page.head;
  const ms = before ? head.elapsed - before.elapsed : 0;
  if (ms <= 0) return;
  const speed = (name) => Math.max(0, (1000 * ((head.totals[name] ?? 0) - (before.totals[name] ?? 0))) / ms);
  const { ready = 0, scheduled = 0, retrying = 0, leased: running = 0 } = head.states;
  const waiting = ready + scheduled + retrying;
  const found = { submitted: speed("submitted"), completed: speed("completed"), waiting, running };
  for (const [name, points] of Object.entries(page.curves)) {
    points.push([head.now, found[name]]);
    if (points.length > LOOKS_MAX) points.shift();
  }
}

function say(text) {
  page.said = text;
  draw();
  setTimeout(() => { if (page.said === text) { page.said = ""; draw(); } }, SAID_MS);
}

// How things are, and how many queues need attention.
function sentence(head) {
  if (!head.leader) return "No leader: tasks are waiting";
  const recent = page.curves.completed.slice(-5);
  // At the first look: that of the last minute.
  const speed = recent.length ? recent.reduce((sum, [, value]) => sum + value, 0) / recent.length : head.completed / 60;
  const { ready = 0, leased = 0 } = head.states;
  const does = speed >= 0.1 ? `${rate(speed)} tasks/s`
    : leased ? `${counted(leased, "task")} running` : ready ? `${counted(ready, "task")} waiting` : "Idle";
  const needy = [head.need_count > 0 && counted(head.need_count, "queue"), head.level !== "good" && "the cluster"].filter(Boolean);
  const several = needy.length > 1 || head.need_count > 1;
  const needs = needy.length ? `${needy.join(" and ")} ${several ? "need" : "needs"} attention` : "no problems";
  return `${does.slice(0, 1).toUpperCase()}${does.slice(1)}, ${needs}`;
}

// The queues that need attention, to go there.
function needy(head) {
  const { needs, need_count: all } = head;
  if (!needs.length) return null;
  const links = needs.map(({ queue: name }, index) => [index ? ", " : ": ", h("a", { class: "link", href: queueAt(name) }, name)]);
  return [links, all > needs.length && ` and ${all - needs.length} more`];
}

function trouble() {
  const { trouble: error, head, seenAt } = page;
  if (!error) return null;
  if (error.status) return h("p", { class: "notice bad", role: "alert" }, error.message);
  const seen = head ? ` The data shown is ${duration(Date.now() - seenAt)} old.` : "";
  return h("p", { class: "notice bad" }, `${head?.node ?? "This node"} is not responding. Retrying.${seen}`);
}

function draw() {
  const { head, data, view } = page;
  if (page.login) return patch(root, [h("main", { key: "login", class: "login" }, login())]);
  const shown = VIEWS[view];
  const title = data || view !== "task" ? shown.title(page) : page.asked.id;
  document.title = `${title ?? "Overview"} · taskq`;
  const tab = { queue: "queues", task: "", overview: "" }[view] ?? view;
  patch(root, [
    h("a", { class: "skip", href: "#title", onclick: (event) => { event.preventDefault(); document.getElementById("title").focus(); } }, "Skip to content"),
    h("header", {}, h("b", {}, "taskq"),
      h("nav", { "aria-label": "Views" }, TABS.map(([path, text]) => h("a", { href: `#/${path}`, "aria-current": view !== "task" && path === tab && "page" }, text))),
      h("form", { role: "search", onsubmit: search }, h("input", { type: "search", name: "id", "aria-label": "Find a task by its id, or a queue", placeholder: "Task id or queue" })),
      head?.login && h("button", { type: "button", onclick: async () => { await logOut(); page.login = { said: "You are logged out." }; draw(); } }, "Log out")),
    h("main", { key: "view" },
      h("div", { class: "top" },
        h("h1", { id: "title", tabindex: -1 }, title ?? (head ? sentence(head) : "Loading…")),
        h("p", { class: head?.level === "good" ? "soft" : "warn" }, head && title && [sentence(head), needy(head), ". "], head?.cluster,
          head && !["", "*"].includes(head.scope) && ` Your key is restricted to the queues ${head.scope}.`),
        data && shown.acts && h("div", { class: "acts" }, shown.acts(page))),
      h("p", { key: "said", role: "status", class: page.said ? "notice" : "unseen" }, page.said),
      trouble(),
      head && head.files !== VERSION && h("p", { class: "notice" }, "This node has a different version of the page. ",
        h("button", { type: "button", onclick: () => location.reload() }, "Reload")),
      data ? shown.draw(page) : !page.trouble && h("p", { class: "empty" }, "Loading…")),
  ]);
  for (const one of document.querySelectorAll("[data-grow]")) one.style.flexGrow = one.dataset.grow;
}

function search(event) {
  event.preventDefault();
  const text = event.target.elements.id.value.trim();
  if (text) page.go(ID.test(text) ? `#/tasks/${text}` : at("queues", { find: text }));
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
  moved();
  document.getElementById("title")?.focus();
  scrollTo(0, 0);
});
document.addEventListener("visibilitychange", () => { if (!document.hidden && !page.login) askNow(); });
moved();
