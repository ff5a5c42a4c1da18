// A published function: its options and types, and the dialog that runs one of its tasks again.

import { go, taskAt } from "./address.js";
import { act, newKey } from "./ask.js";
import { h, own } from "./dom.js";
import { upper } from "./words.js";

const lines = (pairs) => pairs.map(([name, text]) => h("code", {}, name && [h("b", {}, own(name)), ": "], own(text)));

export function definition(one) {
  const parts = [["Arguments", one.arguments], ["Result", [["", one.result]]], ["Options", [["queue", one.queue], ...one.options]], ["Signals", one.signals], ["Values", one.values]];
  return h("dl", { key: one.queue, class: "definition" }, parts.map(([title, pairs]) => pairs.length > 0 && h("div", {}, h("dt", {}, title), h("dd", {}, lines(pairs)))));
}

export function runAgainButton(page) {
  const { task, again: { kwargs, ...options }, function: published } = page.data;
  const onclick = () => {
    let key = newKey(), warnedOf = kwargs;
    const fields = [
      { label: "Arguments, as JSON", name: "kwargs", value: kwargs, rows: Math.min(kwargs.split("\n").length + 1, 12), required: true, spellcheck: "false", hint: () => lines(published.arguments) },
      ...Object.entries(options).map(([name, value]) => ({ label: upper(name), name, value, autocomplete: "off", hint: () => "Adjust this if you change the arguments." })),
    ];
    const text = "A new task does all the work again, including finished steps. It has the options that its function has now. Where that sets none, this task's priority, retries, lane, limits and tags are kept.";
    const emptied = Object.fromEntries(Object.keys(options).map((name) => [name, ""]));
    page.confirm({ title: `Run ${own(task.name)} again?`, text, yes: "Run again", fields }, async ({ typed }) => {
      const stale = Object.keys(options).filter((name) => options[name] && typed[name] === options[name]);
      if (stale.length && ![kwargs, warnedOf].includes(typed.kwargs)) {
        warnedOf = typed.kwargs;
        throw new Error(`These belong to the old arguments: ${stale.join(", ")}. Change them, or confirm once more to keep them.`);
      }
      const { id, joined } = await act("run_again", { task: task.id, key, ...emptied, ...typed });
      key = newKey(); // the old one would give the same task, whatever is edited
      if (id === task.id) throw new Error("This task still has the unique key of these arguments, so no new task was created.");
      go(taskAt(id));
      return joined ? "This earlier task has the same unique key. No new task was created." : "The new task is submitted.";
    });
  };
  return h("button", { key: "again", type: "button", onclick }, "Edit and run again");
}
