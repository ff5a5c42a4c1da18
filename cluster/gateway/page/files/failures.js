// What failed, grouped by task and cause; dead tasks are queued again or deleted as a group.

import { act } from "./ask.js";
import { h } from "./dom.js";
import { ago, count, counted, upper } from "./words.js";

// Goes through the dead tasks of a group piece by piece.
function onGroup(page, name, group, done) {
  return async (tell, stopped) => {
    const asked = { group: [group.name, group.error, group.message], queue: page.asked.queue ?? null, until: page.head.now };
    let total = 0, after = null;
    do {
      const told = await act(name, { ...asked, after });
      total += told.done;
      ({ after } = told);
      tell(`${upper(counted(total, "task"))} so far…`);
    } while (after && !stopped());
    return `${upper(counted(total, "task"))} ${total === 1 ? "is" : "are"} ${done}.`;
  };
}

export function failureList(page, groups) {
  return h("ul", { class: "rows" }, groups.map((group) => {
    const cause = [group.error, group.message].filter(Boolean).join(": ") || "no error text";
    const tasks = `${counted(group.dead, "dead task")} of ${group.name || "no name"}`;
    const again = { title: "Retry these tasks?", text: `${upper(tasks)} that failed with “${cause}” will be queued again, with the retry count reset.`, yes: "Retry" };
    const drop = { title: "Delete these tasks?", text: `${upper(tasks)} that failed with “${cause}” will be deleted permanently, including the arguments.`, yes: "Delete", danger: true };
    return h("li", { key: `${group.name} ${cause}` },
      h("div", {}, h("b", {}, h("a", { href: `#/tasks/${group.task}` }, cause)), h("small", {}, `${group.name || "no name"} · last ${ago(group.last, page.head.now)}`)),
      group.retrying > 0 && h("span", { class: "pill retrying" }, `${count(group.retrying)} retrying`),
      group.dead > 0 && h("span", { class: "pill dead" }, `${count(group.dead)} dead`),
      group.dead > 0 && page.may("act") && h("div", { class: "acts" },
        h("button", { type: "button", "aria-label": `Retry: ${cause}`, onclick: () => page.confirm(again, onGroup(page, "redrive", group, "queued again")) }, "Retry"),
        h("button", { type: "button", "aria-label": `Delete: ${cause}`, onclick: () => page.confirm(drop, onGroup(page, "delete", group, "deleted")) }, "Delete")));
  }));
}

export const failures = {
  title: (page) => (page.asked.queue ? `Failures in ${page.asked.queue}` : "Failures"),
  draw(page) {
    const { groups, seen, complete } = page.data.failures;
    return [
      h("section", {},
        h("h2", {}, "By task and cause", !complete && h("span", {}, `of the latest ${count(seen)}`), page.asked.queue && h("a", { href: "#/failures" }, "All queues")),
        groups.length ? failureList(page, groups) : h("p", { class: "empty" }, "No dead or retrying tasks.")),
    ];
  },
};
