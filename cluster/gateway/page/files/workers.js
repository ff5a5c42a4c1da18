// Workers: how busy they are, and what they run.

import { h } from "./dom.js";
import { figure } from "./queues.js";
import { count, duration, size } from "./words.js";

export const workers = {
  title: () => "Workers",
  draw(page) {
    const { workers: found, after } = page.data;
    const titles = [["Worker", ""], ["Running", "wide"], ["Busy", "num"], ["Failed", "num"], ["CPU", "num wide"], ["Memory", "num"], ["Last seen", "num wide"], ["Uptime", "num wide"]];
    return [
      h("section", {},
        h("h2", {}, "Workers", h("span", {}, count(page.head.workers))),
        found.length
          ? h("table", {},
            h("thead", {}, h("tr", {}, titles.map(([text, kind]) => h("th", { scope: "col", class: kind }, text)))),
            h("tbody", {}, found.map((one) => h("tr", { key: one.id },
              h("th", { scope: "row" }, one.name || one.id, h("small", { title: one.id }, one.name && one.id.slice(0, 12)),
                one.running.length > 0 && h("small", { class: "narrow" }, `Running ${one.running.map((task) => task.name || task.id).join(", ")}`)),
              h("td", { class: "wide" }, running(one, page.head.now)),
              h("td", { class: "num" }, `${one.leased} of ${one.concurrency}`),
              h("td", { class: "num", title: "Dead and retrying tasks that this worker ran last, among those with the highest ids (with UUIDv7, the newest)" }, figure(one.failed)),
              h("td", { class: "num wide" }, one.cpu === null ? figure(0) : `${Math.round(one.cpu)} %`),
              h("td", { class: "num" }, one.memory === null ? figure(0) : size(one.memory)),
              h("td", { class: "num wide" }, `${duration(one.seen)} ago`),
              h("td", { class: "num wide" }, duration(page.head.now - one.since))))))
          : h("p", { class: "empty" }, "No workers are connected."),
        (after || page.asked.after) && h("nav", { class: "pages", "aria-label": "Pages" },
          page.asked.after && h("a", { href: "#/workers" }, "First page"), after && h("a", { href: page.at("workers", { after }) }, "Next"))),
    ];
  },
};

function running(worker, now) {
  if (!worker.leased) return h("span", { class: "soft" }, "nothing");
  const rest = worker.leased - worker.running.length;
  return h("ul", {}, worker.running.map((task) => h("li", { key: task.id },
    h("a", { href: `#/tasks/${task.id}` }, task.name || task.id), " ", h("span", { class: "soft" }, `for ${duration(now - task.started)}`))),
  rest > 0 && h("li", { class: "soft" }, `${count(rest)} more`));
}
