// The list of tasks: a filter that is in the address, a selection, and actions on either.
//
// A list that one request fills is refreshed with each look. It stands still while the user works
// with its rows, and so does a list that needed a longer search.

import { at, go } from "../parts/address.js";
import { ACTIONS, onMatching, onTasks, statesOf } from "../parts/bulk.js";
import { h } from "../parts/dom.js";
import { empty, pager, upgradeNotice } from "../parts/pieces.js";
import { Scan, scanStatus } from "../parts/scan.js";
import { taskTable } from "../parts/task_table.js";
import { causeOf, count, least, moment, STATES, upper, waitText, zone } from "../parts/words.js";

const FILTER = ["queue", "state", "name", "unnamed", "tag", "since", "until", "error", "message", "text", "waits_for"];

const filterOf = ({ asked }) => Object.fromEntries(FILTER.filter((name) => asked[name] || (name in asked && ["error", "message"].includes(name))).map((name) => [name, asked[name]]));

function stop({ local }) {
  for (const one of [local.next, local.rows, local.counted]) one?.stop();
}

// Reads the list again. The old rows stay until the first of the new ones are there.
async function load(page, wanted = () => true) {
  const { local } = page;
  const rows = new Scan("tasks", { ...filterOf(page), after: page.asked.after }, page.draw);
  local.next?.stop();
  local.next = rows;
  await rows.run(1);
  if (local.next !== rows || page.local !== local) return;
  local.next = null;
  if (!wanted() || (rows.error && local.rows && !rows.error.status)) return;
  local.rows?.stop();
  local.rows = rows;
  for (const id of local.selected) if (!rows.tasks.some((task) => task.id === id)) local.selected.delete(id);
  page.draw();
  if (!rows.error && !rows.complete && !rows.full) rows.run();
  if (!rows.error && !(rows.complete && !page.asked.after)) recount(page);
}

// One page of the count. The rest is counted on request.
async function recount(page) {
  const { local } = page;
  const counted = new Scan("count", filterOf(page), page.draw);
  await counted.run(1);
  if (local.counted?.running) return;
  local.counted = counted;
  page.draw();
}

const held = ({ local }) => local.paused || local.selected.size > 0 || Boolean(document.querySelector("table.tasks :focus"));
const busy = (page) => held(page) || Boolean(document.querySelector("dialog"));
const cheap = ({ local: { rows, counted } }) => rows.steps <= 1 && !rows.running && (rows.complete || rows.full) && !rows.filter.text && !counted?.running && !(counted?.steps > 1);

function refresh(page) {
  const { local } = page;
  if (!page.canSearch() || local.next) return;
  if (!local.rows) load(page);
  else if (cheap(page) && !busy(page)) load(page, () => !busy(page));
}

// An instant as a datetime-local field writes it.
function localTime(text) {
  const date = new Date(text);
  return Number.isNaN(date.getTime()) ? "" : new Date(date - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
}

// The conditions in the fields of the form.
function typed(filter) {
  const read = ({ name, type, value }) => {
    if (type !== "datetime-local") return value === filter[name] ? value : value.trim();
    return value === localTime(filter[name]) ? filter[name] : value && new Date(value).toISOString();
  };
  const fields = [...document.querySelector("form.filter").elements].filter((one) => one.name);
  return Object.fromEntries(fields.map((one) => [one.name, read(one)]));
}

// The filter in the form must be the one that the action uses.
function onAll(page, action, filter) {
  const isApplied = Object.entries(typed(filter)).every(([name, value]) => (value ?? "") === (filter[name] ?? ""));
  if (isApplied) return onMatching(page, action, filter);
  return page.confirm({ title: "Apply the filter first", text: "The filter has changes that are not applied. Press Apply, check the list, and try again.", yes: null });
}

function filters(page) {
  const filter = filterOf(page);
  const to = (change) => at("tasks", { ...filter, ...change });
  const apply = (event) => {
    event.preventDefault();
    go(to(typed(filter)));
  };
  const field = (label, name, more = {}) => h("label", { class: [more.type, !filter[name] && name !== "tag" && !page.local.unfolded && "wide"].filter(Boolean).join(" ") }, label, h("input", { name, value: filter[name] ?? "", dir: "auto", autocomplete: "off", spellcheck: "false", ...more }));
  const time = (label, name) => field(`${label} (${zone()})`, name, { type: "datetime-local", value: localTime(filter[name]), max: "9999-12-31T23:59" });
  const unfold = () => {
    page.local.unfolded = true;
    page.draw();
  };
  const chip = (text, change) => h("a", { class: "chip", href: to(change), "aria-label": `Remove the filter: ${text}` }, h("span", {}, text), "✕");
  return h("section", { key: "filter" }, h("form", { class: "filter", "aria-label": "Filter", onsubmit: apply },
    h("label", {}, "State", h("select", { name: "state", value: filter.state ?? "", onchange: (event) => event.target.form.requestSubmit() },
      h("option", { value: "" }, "Any"), Object.entries(STATES).map(([value, text]) => h("option", { value }, upper(text))))),
    field("Queue", "queue"), field("Task name", "name"), field("Tag", "tag"),
    time("Submitted since", "since"), time("Submitted before", "until"), field("Text in tags, arguments or errors", "text"),
    h("div", { class: "acts" }, h("button", { class: "main" }, "Apply"),
      !page.local.unfolded && h("button", { key: "more", type: "button", class: "narrow", onclick: unfold }, "More filters"),
      Object.keys(filter).length > 0 && h("a", { class: "link", href: at("tasks") }, "Clear")),
    ("error" in filter || "message" in filter || filter.unnamed || filter.waits_for) && h("div", { class: "chips" },
      ("error" in filter || "message" in filter) && chip(`Failed with ${causeOf(filter)}`, { error: null, message: null }),
      filter.waits_for && chip(`Waiting for ${waitText(filter.waits_for)}`, { waits_for: null }),
      filter.unnamed && chip("Without a name", { unnamed: null }))));
}

function total(page) {
  const { rows, counted } = page.local;
  if (rows.complete && !page.asked.after) return h("span", {}, count(rows.tasks.length));
  if (counted?.complete) return h("span", {}, count(counted.count));
  const found = Math.max(rows.tasks.length, counted?.count ?? 0);
  const toggle = () => {
    if (counted.running) counted.stop();
    else counted.run();
    page.draw();
  };
  return [
    found > 0 && h("span", {}, least(found, false)),
    counted && rows.full && h("button", { key: "count", type: "button", onclick: toggle }, counted.running ? "Stop counting" : "Count all"),
    counted?.error && h("span", { class: "err" }, counted.error.message),
  ];
}

function freshness(page) {
  const { local } = page;
  const live = cheap(page) && !held(page);
  const toggle = () => {
    local.paused = live;
    if (!live) load(page);
    page.draw();
  };
  return h("span", { key: "fresh", class: "acts" },
    live ? "Live" : h("span", {}, "As of ", moment(local.rows.now, page.head.now)),
    h("button", { type: "button", onclick: toggle }, live ? "Hold" : "Refresh"));
}

function toolbar(page) {
  const { rows, selected } = page.local;
  const filter = filterOf(page);
  const chosen = rows.tasks.filter((task) => selected.has(task.id));
  const button = ([action, { yes, states, danger }]) => {
    if (!page.may("act") || !statesOf(action, filter).length) return null;
    const onclick = () => (chosen.length ? onTasks(page, action, chosen, () => selected.clear()) : onAll(page, action, filter));
    const disabled = chosen.length > 0 && !chosen.some((task) => states.includes(task.state));
    return h("button", { key: action, type: "button", class: danger && "danger", disabled, "aria-label": `${yes} ${chosen.length ? "the selected tasks" : "all that match"}`, onclick }, yes);
  };
  const buttons = Object.entries(ACTIONS).map(button).filter(Boolean);
  return buttons.length > 0 && h("div", { key: "toolbar", class: `toolbar ${chosen.length ? "selected" : ""}` },
    h("b", { role: "status" }, chosen.length ? `${count(chosen.length)} selected` : Object.keys(filter).length ? "Act on all that match, or select some" : "Act on all tasks, or select some"), buttons);
}

export const tasks = {
  source: "head",
  title: () => "Tasks",
  open: () => ({ rows: null, next: null, counted: null, selected: new Set(), paused: false, unfolded: false }),
  close: stop,
  refresh,
  changed(page) {
    stop(page);
    page.local.counted = null;
    load(page);
  },
  above: (page) => page.head && page.canSearch() && filters(page),
  draw(page) {
    if (!page.canSearch()) return upgradeNotice(page, "The list of tasks");
    const { rows, selected } = page.local;
    if (!rows) return empty("Loading…");
    const filtered = Object.keys(rows.filter).length > 0;
    const bar = rows.tasks.length > 0 && toolbar(page);
    return h("section", { key: "tasks" },
      h("h2", {}, filtered ? "Matching tasks" : "All tasks", total(page), rows.now > 0 && freshness(page)),
      bar, scanStatus(rows),
      rows.tasks.length > 0 && taskTable(page, rows.tasks, bar ? selected : null),
      !rows.tasks.length && rows.complete && empty(page.asked.after ? "There are no older tasks." : filtered ? "No task matches this filter." : "No tasks yet."),
      pager(page, rows.full && rows.after, (after) => at("tasks", { ...rows.filter, after }), "Older"));
  },
};
