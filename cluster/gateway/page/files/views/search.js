// What the search box finds. Tags, ids and names are looked up at once; arguments and errors are
// searched page by page.

import { at, queueAt, taskAt } from "../parts/address.js";
import { h, own } from "../parts/dom.js";
import { empty, link, note, upgradeNotice } from "../parts/pieces.js";
import { Scan, scanStatus } from "../parts/scan.js";
import { taskTable } from "../parts/task_table.js";
import { count, least, short, upper } from "../parts/words.js";

// Pages of arguments that are searched unasked, although a tag or an id was found.
const STEPS_BESIDE = 3;

function refresh(page) {
  const { local, data, asked: { q } } = page;
  if (data.task) return location.replace(taskAt(data.task));
  if (local.text || !q || !page.canSearch()) return;
  local.text = new Scan("tasks", { text: q }, page.draw);
  local.text.run(data.tagged.length || data.ids.tasks.length ? STEPS_BESIDE : Infinity);
}

function section(key, title, { tasks, complete }, filter, ...content) {
  return h("section", { key }, h("h2", {}, h("b", {}, title), tasks.length > 0 && h("span", {}, least(tasks.length, complete)),
    filter && (tasks.length > 0 || !complete) && link(at("tasks", filter), "Open as a list")), content);
}

function others({ queues, queue_count: all, name }, q) {
  return (queues.length > 0 || name) && h("section", { key: "others" }, h("h2", {}, "Queues and task names"),
    h("p", { class: "chips" },
      name && h("a", { class: "chip", href: at("tasks", { name: q }) }, h("span", {}, `Tasks of ${own(q)}`)),
      queues.map((queue) => h("a", { class: "chip", href: queueAt(queue) }, h("span", {}, "Queue ", short(queue)))),
      all > queues.length && link(at("queues", { find: q }), `All ${count(all)} matching queues`)));
}

// The tasks with the text, but for those that are shown above.
function containing(page, text, above) {
  const { q } = page.asked;
  const tasks = text.tasks.filter((task) => !above.some(({ id }) => id === task.id));
  const other = above.length ? "other " : "";
  return section("text", upper(`${other}tasks with this text`), { tasks, complete: text.complete }, { text: q }, scanStatus(text),
    tasks.length > 0 && taskTable(page, tasks),
    !tasks.length && text.full && !text.complete && empty("The first matches are shown above. The list has the rest."),
    !tasks.length && text.complete && empty(`No ${other}task has “${own(q)}” in its tags, arguments or errors. Completed tasks keep their arguments only with the option keep_args.`));
}

export const search = {
  tab: "tasks",
  title: (page) => (page.asked.q ? `Search for “${own(page.asked.q)}”` : "Search"),
  open: () => ({ text: null }),
  close: (page) => page.local.text?.stop(),
  refresh,
  changed(page) {
    page.local.text?.stop();
    page.local.text = null;
  },
  draw(page) {
    const { data: found, local: { text }, asked: { q } } = page;
    if (!q) return h("section", {}, empty("Type a tag, a task id or any text into the search box."));
    const { tagged, ids } = found;
    return [
      tagged.map((one) => section(`tag ${one.tag}`, `Tagged “${own(one.tag)}”`, one, { tag: one.tag },
        one.tasks.length ? taskTable(page, one.tasks) : empty("None found so far. The list goes on searching."))),
      ids.tasks.length > 0 && section("ids", `Ids that begin with ${q}`, ids, null, taskTable(page, ids.tasks), !ids.complete && note("Type more of the id to see the others.")),
      !tagged.length && page.canSearch() && h("section", { key: "untagged" }, h("h2", {}, "Tags"),
        empty(`No task has “${own(q)}” as a tag, or as the value of a tag.`)),
      others(found, q),
      !page.canSearch() && upgradeNotice(page, "Searching tags, arguments and errors"),
      text && containing(page, text, [...tagged, ids].flatMap((one) => one.tasks)),
    ];
  },
};
