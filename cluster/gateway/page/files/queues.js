// All queues, and one queue with its tasks.

import { act } from "./ask.js";
import { h } from "./dom.js";
import { key, plot, spark } from "./plot.js";
import { ago, brief, count, duration, rate } from "./words.js";

export const STATES = { ready: "waiting", scheduled: "scheduled", retrying: "retrying", leased: "running", dead: "dead", completed: "completed", cancelled: "cancelled", expired: "expired" };

export const queueAt = (name) => `#/queues/${encodeURIComponent(name)}`;
export const figure = (value) => (value ? count(value) : h("span", { class: "soft" }, "–"));

export function pauseButton(page, queue) {
  if (!page.may("act")) return null;
  const { name } = queue;
  const ask = queue.paused
    ? { title: `Resume ${name}?`, text: "Workers will receive its tasks again.", yes: "Resume" }
    : { title: `Pause ${name}?`, text: "Workers will not receive its tasks until it is resumed. Running tasks continue.", yes: "Pause" };
  const run = async () => {
    await act(queue.paused ? "resume" : "pause", { queue: name });
    return queue.paused ? `${name} is resumed.` : `${name} is paused.`;
  };
  return h("button", { type: "button", "aria-label": `${ask.yes} ${name}`, onclick: () => page.confirm(ask, run) }, ask.yes);
}

const COLUMNS = [
  ["Waiting", "waiting", "num"], ["Oldest", "", "num"], ["Scheduled", "later", "num wide"], ["Running", "running", "num wide"],
  ["Tasks/s", "", "num wide"], ["Last hour", "", "wide"], ["Failed", "", "num wide"], ["Dead", "dead", "num"],
];

// "7 high, 40 low" if not all have the usual priority.
function tiers({ high, normal, low }) {
  const found = [[high, "high"], [normal, "normal"], [low, "low"]].filter(([value]) => value);
  const usual = found.length === 1 && normal > 0;
  return found.length > 0 && !usual && h("small", {}, found.map(([value, name]) => `${count(value)}\u00a0${name}`).join(", "));
}

export function queueTable(page, queues, orderAt = null) {
  const { now } = page.head;
  const title = (text, by) => (orderAt && by ? h("a", { href: orderAt(by), "aria-current": page.asked.by === by && "true" }, text) : text);
  return h("table", {},
    h("thead", {}, h("tr", {},
      h("th", { scope: "col" }, title("Name", "name")),
      COLUMNS.map(([text, by, kind]) => h("th", { scope: "col", class: kind }, title(text, by))),
      page.may("act") && h("th", { scope: "col" }, h("span", { class: "unseen" }, "Actions")))),
    h("tbody", {}, queues.map((queue) => h("tr", { key: queue.name },
      h("th", { scope: "row", class: queue.level }, h("a", { href: queueAt(queue.name) }, queue.name), queue.why && h("small", {}, queue.why)),
      h("td", { class: "num" }, figure(queue.waiting), tiers(queue)),
      h("td", { class: "num" }, queue.oldest ? brief(now - queue.oldest) : figure(0)),
      h("td", { class: "num wide" }, figure(queue.scheduled + queue.retrying)),
      h("td", { class: "num wide" }, figure(queue.running)),
      h("td", { class: "num wide" }, speed(queue.completed.at(-1))),
      h("td", { class: "wide" }, queue.completed.some((value) => value) && spark(queue.completed)),
      h("td", { class: "num wide" }, figure(queue.failed)),
      h("td", { class: `num ${queue.dead ? "err" : ""}` }, figure(queue.dead)),
      page.may("act") && h("td", { class: "act" }, pauseButton(page, queue))))));
}

// Of a minute: tasks a second.
const speed = (done) => (done ? (done < 6 ? "< 0.1" : rate(done / 60)) : figure(0));

export const queues = {
  title: () => "Queues",
  draw(page) {
    const { queues: found, count: all, page_size: size } = page.data;
    const { find = "", by = "", page: at = "1" } = page.asked;
    const to = (change) => page.at("queues", { find, by, page: "", ...change });
    return [
      h("section", {},
        h("h2", {}, find ? `Queues matching “${find}”` : "Queues", h("span", {}, count(all)),
          h("input", { type: "search", class: "find", "aria-label": "Filter queues by name", placeholder: "Filter by name", value: find, onchange: (event) => page.go(to({ find: event.target.value.trim() })) })),
        found.length
          ? queueTable(page, found, (order) => to({ by: order === by ? "" : order }))
          : h("p", { class: "empty" }, find ? "No matching queues." : "No queues yet. A queue is created by its first task."),
        all > size && pages(Number(at), Math.ceil(all / size), (number) => to({ page: String(number) }))),
    ];
  },
};

function pages(at, last, to) {
  return h("nav", { class: "pages", "aria-label": "Pages" },
    at > 1 && h("a", { href: to(at - 1) }, "Previous"), `Page ${at} of ${last}`, at < last && h("a", { href: to(at + 1) }, "Next"));
}

export const queue = {
  title: (page) => page.asked.queue,
  acts: (page) => pauseButton(page, page.data.queue),
  draw(page) {
    const { queue: one, tasks, after } = page.data;
    const { now } = page.head;
    const { state = "ready" } = page.asked;
    const counts = { ready: one.waiting, scheduled: one.scheduled, retrying: one.retrying, leased: one.running, dead: one.dead };
    const to = (change) => page.at(`queues/${encodeURIComponent(one.name)}`, { state: "", after: "", ...change });
    const figures = [
      ["Waiting", figure(one.waiting)], ["High priority", figure(one.high)], ["Normal", figure(one.normal)], ["Low", figure(one.low)],
      ["Longest wait", one.oldest ? duration(now - one.oldest) : figure(0)], ["Running", figure(one.running)],
      ["Scheduled", figure(one.scheduled)], ["Retrying", figure(one.retrying)], ["Dead", figure(one.dead)],
    ];
    return [
      one.waiting > 0 && one.text && h("p", { class: `notice ${one.level}` }, one.text.replace(/^It /, "Its next task ")),
      h("section", {}, h("h2", {}, "Now"), h("dl", { class: "figures" }, figures.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))))),
      ...plots(page),
      h("section", {},
        h("h2", {}, "Tasks", h("a", { href: page.at("failures", { queue: one.name }) }, "Failures")),
        h("nav", { class: "tabs", "aria-label": "States" }, Object.entries(STATES).map(([name, text]) =>
          h("a", { href: to({ state: name }), "aria-current": name === state && "true" }, text, counts[name] ? ` ${count(counts[name])}` : ""))),
        taskTable(tasks, now, `No task of this queue is ${STATES[state]}.`),
        (after || page.asked.after) && h("nav", { class: "pages", "aria-label": "Pages" },
          page.asked.after && h("a", { href: to({ state }) }, "First page"), after && h("a", { href: to({ state, after }) }, "Next"))),
    ];
  },
};

export function taskTable(tasks, now, none) {
  if (!tasks.length) return h("p", { class: "empty" }, none);
  return h("table", {},
    h("thead", {}, h("tr", {}, ["Task", "Attempt", "Submitted"].map((text, index) => h("th", { scope: "col", class: index ? "num" : "" }, text)))),
    h("tbody", {}, tasks.map((task) => h("tr", { key: task.id },
      h("th", { scope: "row", class: task.state === "dead" ? "bad" : "" }, h("a", { href: `#/tasks/${task.id}` }, task.name || task.id), h("small", {}, task.error || task.id), task.why && h("small", {}, task.why)),
      h("td", { class: "num" }, figure(task.attempt)),
      h("td", { class: "num" }, ago(task.submitted, now))))));
}

// What a curve is called -> its series, where they differ.
const SERIES = { "waiting or scheduled": "waiting", "oldest ready task": "oldest_secs" };

// The last hours, minute by minute. Of a young cluster: what happened while the page was open.
export function plots(page) {
  const { times, step, ...past } = page.data.past;
  const old = times.length > 4;
  if (!old && (page.view === "queue" || page.curves.waiting.length < 3)) return [];
  const points = (name, part = 1) => (old ? times.map((at, index) => [at, past[name][index] * part]) : page.curves[name]);
  const curves = (title, names, part, unit) => h("section", { key: title, class: "w6" }, h("h2", {}, title, key(...names)),
    plot(title, names.map((name) => ({ name, points: points(SERIES[name] ?? name, part) })), unit));
  const usual = [curves("Tasks per second", ["submitted", "completed"], 1000 / step), curves("Tasks", ["waiting or scheduled", "running"])];
  if (page.view !== "queue") return usual;
  return [...usual, curves("Waiting time", ["oldest ready task"], 1, (secs) => duration(1000 * secs)), curves("Failed runs per minute", ["failed"], 60_000 / step)];
}
