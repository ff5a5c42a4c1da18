// Counts, failures and run times by task name.

import { at } from "../parts/address.js";
import { h, own } from "../parts/dom.js";
import { definition } from "../parts/functions.js";
import { countLink, empty, findField, link, note, numbered, table, upgradeNotice } from "../parts/pieces.js";
import { count, counted, dateText, duration, figure, least, short } from "../parts/words.js";

const COLUMNS = [
  ["Name", "name", ""], ["Waiting", "ready", "num"], ["Scheduled", "scheduled", "num widest"], ["Running", "leased", "num wide"], ["Retrying", "retrying", "num wide"], ["Dead", "dead", "num"],
  ["Completed runs", "completed", "num wide first"], ["Failed runs", "failed", "num wide"], ["Median", "p50", "num wide"], ["95th", "p95", "num wide"], ["Longest", "max", "num widest"],
];

function failures({ failed_runs: failed, completed_runs: completed }) {
  const percent = (100 * failed) / (failed + completed);
  return failed > 0 && h("small", {}, percent < 1 ? "< 1 %" : percent > 99 && completed ? "> 99 %" : `${Math.round(percent)} %`);
}

function row(page, one) {
  const filter = { queue: page.asked.queue, name: one.name, unnamed: one.name ? null : "1" };
  const tasks = (state) => countLink(page, one[state], { ...filter, state }, least(one[state], !page.data.counting));
  const time = (ms) => (one.completed_runs ? duration(ms) : figure(0));
  const brief = [one.leased > 0 && `${count(one.leased)} running`, one.scheduled > 0 && `${count(one.scheduled)} scheduled`,
    one.retrying > 0 && `${count(one.retrying)} retrying`, one.failed_runs > 0 && `${count(one.failed_runs)} of ${count(one.failed_runs + one.completed_runs)} runs failed`, one.completed_runs > 0 && `median ${duration(one.p50)}`];
  return h("tr", { key: one.name },
    h("th", { scope: "row" }, h("a", { href: at("tasks", filter) }, short(one.name) || h("span", { class: "soft" }, "No name")), h("small", { class: "narrow" }, brief.filter(Boolean).join(" · ")),
      one.functions.length > 0 && h("details", { class: "function" }, h("summary", {}, own(one.functions[0].summary) || "Arguments and options"), one.functions.map(definition))),
    h("td", { class: "num" }, tasks("ready")),
    h("td", { class: "num widest" }, tasks("scheduled")),
    h("td", { class: "num wide" }, tasks("leased")),
    h("td", { class: "num wide warn" }, tasks("retrying")),
    h("td", { class: "num err" }, tasks("dead")),
    h("td", { class: "num wide first", title: one.since > 0 && `Since ${dateText(one.since)}` }, figure(one.completed_runs)),
    h("td", { class: "num wide" }, figure(one.failed_runs), failures(one)),
    h("td", { class: "num wide" }, time(one.p50)),
    h("td", { class: "num wide" }, time(one.p95)),
    h("td", { class: "num widest" }, time(one.max)));
}

export const names = {
  title: (page) => (page.asked.queue ? `Task names in ${own(page.asked.queue)}` : "Task names"),
  acts: (page) => findField(page, "names", "Filter task names"),
  draw(page) {
    if (!page.data.names) return upgradeNotice(page, "The view by task name");
    const { names: found, count: all, complete, unlisted, counting } = page.data;
    const { queue, find, by } = page.asked;
    const to = (change) => at("names", { queue, find, by, ...change });
    const title = (text, order) => h("a", { href: to({ by: order === by ? "" : order }), "aria-current": order === by && "true" }, text);
    const whole = complete && !unlisted && !counting;
    return h("section", {},
      h("h2", {}, "Names", h("span", {}, least(all, whole)), queue && link(to({ queue: "" }), "All queues")),
      found.length ? table(COLUMNS.map(([text, order, kind]) => [title(text, order), kind]), found.map((one) => row(page, one)))
        : empty(!whole ? "None found so far." : find ? "No matching names." : "No tasks yet."),
      counting && note("Tasks from before the upgrade are still being counted."),
      unlisted > 0 && note(`At least ${counted(unlisted, "task")} ${unlisted === 1 ? "is" : "are"} in no row, because there are too many different names.`),
      found.length > 0 && note("Runs are counted from when the name first appeared. Run times are of completed runs; the median and the 95th percentile are estimates."),
      numbered(page.data, (number) => to({ page: number })));
  },
};
