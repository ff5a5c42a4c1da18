// One task: its life as a line of attempts, arguments, result, error, and why it waits.

import { act } from "./ask.js";
import { h } from "./dom.js";
import { queueAt } from "./queues.js";
import { duration, moment, size, upper } from "./words.js";

const STATES = { ready: "waiting", leased: "running" };
const OUTCOMES = { lease_expired: "lost its lease", worker_dead: "lost its worker", timeout: "timed out" };
const ENDED = ["completed", "dead", "cancelled", "expired"];
const last = (text) => text.trimEnd().split("\n").at(-1);

const kind = (attempt) => (["completed", "released"].includes(attempt.outcome) ? attempt.outcome : "failed");

// Waits and runs, one after the other: {kind, ms}.
function line(task, now) {
  const parts = [];
  let at = task.submitted;
  for (const one of task.attempts) {
    parts.push({ kind: "", ms: one.started - at }, { kind: `run ${kind(one)}`, ms: one.ended - one.started });
    at = one.ended;
  }
  if (task.state === "leased") parts.push({ kind: "", ms: task.started - at }, { kind: "run", ms: now - task.started });
  else if (!ENDED.includes(task.state)) parts.push({ kind: "", ms: now - at });
  return parts;
}

function story(task, now) {
  const step = (at, look, text, ...more) => h("li", { class: look }, h("span", { class: "soft" }, moment(at, now)), h("i", {}), h("div", {}, text, ...more));
  return h("ol", { class: "story" },
    step(task.submitted, "", "Submitted"),
    task.attempts.map((one) => step(one.started, kind(one),
      `Attempt ${one.number} ${OUTCOMES[one.outcome] ?? one.outcome} after ${duration(one.ended - one.started)}`,
      one.error && h("small", { class: "bad" }, last(one.error)),
      one.error.trim().includes("\n") && h("details", {}, h("summary", {}, "Traceback"), h("pre", { tabindex: 0 }, one.error)),
      h("small", { title: one.worker }, `Worker ${one.worker.slice(0, 12)}`))),
    task.state === "leased" && step(task.started, "run", `Attempt ${task.attempt} has been running for ${duration(now - task.started)}`, h("small", {}, `Worker ${task.worker_name || task.worker}`)),
    ENDED.includes(task.state) && step(task.ended, task.state === "completed" ? "completed" : "failed", upper(task.state)));
}

function acts(page) {
  const { task } = page.data;
  const button = (text, name, ask, said) => h("button", {
    type: "button", class: ask.danger && "danger",
    onclick: () => page.confirm({ yes: text, ...ask }, async () => {
      const told = await act(name, { task: task.id });
      if (told.refused?.length) throw new Error(told.refused[0]);
      return typeof said === "function" ? said(told) : said;
    }),
  }, text);
  if (task.state === "dead") {
    return page.may("act") && [
      button("Retry", "redrive", { title: "Retry this task?", text: "It will be queued again, with its retry count reset." }, "The task is queued again."),
      button("Delete", "delete", { title: "Delete this task?", text: "It will be deleted permanently, including its arguments.", danger: true }, "The task is deleted."),
    ];
  }
  if (ENDED.includes(task.state) || !page.may("produce")) return null;
  const text = task.state === "leased" ? "Its worker is asked to stop. The function may still run to completion." : "It will not run.";
  return button("Cancel task", "cancel", { title: "Cancel this task?", text, danger: true },
    (told) => (told.requested ? "The worker is asked to stop." : "The task is cancelled."));
}

function term(page, name, value) {
  if (["unique_for", "debounce", "debounce_max"].includes(name)) return duration(1000 * value);
  if (!["lane", "limits"].includes(name)) return value;
  return [value].flat().map((find, index) => [index > 0 && ", ", h("a", { class: "link", href: page.at("limits", { find }) }, find)]);
}

const block = (title, text, none) => h("section", { class: "w6" }, h("h2", {}, title), text === null ? h("p", { class: "empty" }, none) : h("pre", { tabindex: 0 }, text));

export const task = {
  title: (page) => page.data?.task.name || page.asked.id,
  acts,
  draw(page) {
    const { task: one } = page.data;
    const { now } = page.head;
    const gone = ENDED.includes(one.state) ? "Not kept after the task has finished." : "None.";
    const facts = [
      ["Queue", h("a", { href: queueAt(one.queue) }, one.queue)], ["Priority", one.priority], ["Retries", `${one.retries} of ${one.max_retries}`],
      ["Arguments", size(one.size)], ["Id", one.id],
      ...Object.entries(one.terms).map(([name, value]) => [upper(name.replaceAll("_", " ")), term(page, name, value)]),
      ...Object.entries(one.headers).map(([name, value]) => [name, value]),
    ];
    return [
      h("p", { class: `notice ${one.state === "dead" ? "bad" : one.why_level}` },
        h("span", { class: `pill ${one.state}` }, STATES[one.state] ?? one.state), " ",
        one.why || one.reason || (one.state === "completed" ? `It took ${duration(one.ended - one.submitted)} from submission to completion.` : ""),
        one.cancel_requested && " Cancellation was requested."),
      h("section", {}, h("h2", {}, "Timeline", h("span", {}, duration((ENDED.includes(one.state) ? one.ended : now) - one.submitted))),
        h("div", { class: "life", "aria-hidden": "true" }, line(one, now).map((part) => h("i", { class: part.kind, "data-grow": growth(part.ms) }))),
        story(one, now)),
      block("Arguments", one.arguments, one.arguments_hidden ? "Hidden: only workers can read them." : gone),
      block("Result", one.result, one.state === "completed" ? "It returned nothing, or its result is not kept." : ENDED.includes(one.state) ? "None." : "None yet."),
      h("section", {}, h("h2", {}, "Details"), h("dl", { class: "figures words" }, facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))))),
    ];
  },
};

// A run of a day must leave room to see one of a second.
const growth = (ms) => Math.max(1, Math.round(10 * Math.log10(10 + Math.max(0, ms))) - 9);
