// The first view: what happens, what needs attention, what fails, and who serves.

import { memberList } from "./cluster.js";
import { h } from "./dom.js";
import { failureList } from "./failures.js";
import { plots, queueTable } from "./queues.js";
import { count } from "./words.js";

export const overview = {
  title: () => null, // the sentence about the cluster is its title
  draw(page) {
    const { queues, failures, members, term } = page.data;
    const more = page.head.queues > queues.length;
    return [
      ...plots(page),
      h("section", {}, h("h2", {}, "Queues", h("span", {}, count(page.head.queues)), more && h("a", { href: "#/queues" }, "All queues")),
        queues.length ? queueTable(page, queues) : h("p", { class: "empty" }, "No queues yet. A queue is created by its first task.")),
      h("section", { class: "w8" }, h("h2", {}, "Failures", h("span", {}, "by cause"), failures.groups.length > 0 && h("a", { href: "#/failures" }, "All failures")),
        failures.groups.length ? failureList(page, failures.groups) : h("p", { class: "empty" }, "No dead or retrying tasks.")),
      h("section", { class: "w4" }, h("h2", {}, "Cluster", h("span", {}, `term ${count(term)}`)), memberList(members)),
    ];
  },
};
