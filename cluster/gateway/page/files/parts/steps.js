// The steps of a workflow on a time line, and what can be done to them.

import { at, taskAt } from "./address.js";
import { act, newKey, scan } from "./ask.js";
import { h, own } from "./dom.js";
import { empty, link, note, numbered, table } from "./pieces.js";
import { count, duration, ENDED, growth, lookOf, moment, short, size, STATES, stateCounts } from "./words.js";

// The names of these rows already say what they are.
const UNDO_KINDS = ["undo", "commit", "rollback"];
const ENCRYPTED = "application/vnd.taskq.encrypted";

export function signalButton(page, task, awaited) {
  const onclick = () => {
    const key = newKey();
    const types = new Map(page.data.function?.signals);
    const choices = [...new Set([...awaited, ...types.keys()])];
    const hint = ({ name = choices[0] }) => (types.has(name) ? ["Its type: ", h("code", {}, own(types.get(name)))] : "Its type is not known, so it is not checked. A wrong value can fail the workflow.");
    const fields = [
      { label: "Name", name: "name", value: choices[0] ?? "", choices: awaited.length ? awaited : choices, required: true, maxlength: 200, autocomplete: "off" },
      { label: "Value, as JSON", name: "value", hint, required: true, autocomplete: "off", spellcheck: "false" },
    ];
    const text = task.headers["content-type"]?.startsWith(ENCRYPTED)
      ? "This workflow is encrypted, and the page has no key. An unencrypted signal works only if its app has accept_clear=True. To encrypt it, use taskq signal --app."
      : "The workflow keeps the signal until it waits for it.";
    page.confirm({ title: "Send a signal?", text, yes: "Send", fields }, async ({ typed }) => {
      const { known } = await act("signal", { task: task.id, key, ...typed });
      return known ? "The first attempt had already arrived, with the value that it had." : `The signal ${own(typed.name)} is sent.`;
    });
  };
  return h("button", { key: "signal", id: "signal", type: "button", class: awaited.length > 0 && "main", onclick }, "Send signal");
}

const DROPS = "This step and all that began after it are dropped, and run again. This does not undo what they have done. Their open children are cancelled; signals are kept.";

export const NEW_KEYS = "The repeated steps get new idempotency keys, so an effect such as a charge can happen twice. Even a failed step may have had its effect.";

// Asks before a redrive from a step. `question` has the dialog's text, or a `prepare` that fetches it.
function confirmRedrive(page, { taskId, name, step, keepsKeys = false }, question) {
  const title = `Run again from ${own(name)}${keepsKeys ? ", with the old keys" : ""}?`;
  page.confirm({ title, yes: "Run again", danger: true, ...question }, async () => {
    await act(keepsKeys ? "redrive_keeping_keys" : "redrive_from", { task_id: taskId, step });
    return `The workflow runs again from ${own(name)}.`;
  });
}

// Lists the redrives from a step that a dead workflow may need, each with what it repeats.
export function redriveChoices(page, task, { warning, choices }) {
  const item = ({ task_id: taskId, step, keeps_keys: keepsKeys, consequences }) => {
    const label = `From ${short(step, 40)}, with ${keepsKeys ? "the old" : "new"} keys`;
    const text = `It ${own(consequences)}`;
    const question = { text: keepsKeys ? `${DROPS} ${text}` : `${DROPS} ${text} ${NEW_KEYS}` };
    const onclick = () => confirmRedrive(page, { taskId, name: step, step, keepsKeys }, question);
    return h("li", { key: `${taskId} ${keepsKeys} ${step}` },
      page.may("act") ? h("button", { type: "button", onclick }, label) : h("b", {}, label), " ",
      taskId !== task.id && ["In the child workflow ", link(taskAt(taskId), taskId), ". "],
      text);
  };
  return h("section", { key: "redrives" },
    h("h2", {}, "Ways to run it again"),
    warning && h("p", { class: "notice warn" }, own(warning)),
    h("ul", { class: "redrives" }, choices.map(item)));
}

export function againButton(page, task, { name, step }, { isMain = false } = {}) {
  const prepare = async () => {
    const { consequences } = await scan("redrive", { id: task.id, step });
    return { text: `${DROPS} It ${own(consequences)} ${NEW_KEYS}` };
  };
  const onclick = () => confirmRedrive(page, { taskId: task.id, name, step }, { text: `${DROPS} ${NEW_KEYS}`, prepare });
  if (isMain) return h("button", { key: "again from", type: "button", class: "main", onclick }, "Run again from ", short(name, 40), ", with new keys");
  return h("button", { type: "button", "aria-label": `Run again from here: ${own(name)}`, onclick }, "Run again from here");
}

// Moment -> its place on the axis. Between two moments, the axis grows with the logarithm of time.
function axisOf(rows, end) {
  const moments = [...new Set(rows.flatMap((one) => (one.began ? [one.began, one.ended || end] : [])))].sort((one, other) => one - other);
  let place = 0;
  const places = new Map(moments.map((ms, index) => [ms, place += index && growth(ms - moments[index - 1])]));
  return [places, place];
}

function bar(one, end, [places, length]) {
  const from = places.get(one.began), to = Math.max(from, places.get(one.ended || end));
  const look = `${lookOf(one.state)} ${one.is_moment ? "dot" : ["sleep", "wait", "first", "ask", "commit", "rollback"].includes(one.kind) ? "thin" : ""}`;
  return h("div", { class: "span", "aria-hidden": "true" }, h("i", { grow: from }), h("i", { class: `bar ${look}`, grow: to - from }), h("i", { grow: length - to }));
}

function about(one, now) {
  if (one.due && one.state === "waiting") return h("small", {}, ["wait", "ask"].includes(one.kind) ? "times out at " : "until ", moment(one.due, now));
  if (one.why) return h("small", { class: `clamp ${one.level}` }, one.why);
  const text = one.kind === "gather" ? stateCounts(one.text) : own(one.text);
  return text && h("small", { class: `clamp ${lookOf(one.state) === "dead" && one.kind !== "gather" ? "bad" : ""}` }, text);
}

export function timeline(page, task, { rows, pages, step_count: all, size: bytes, hidden }) {
  const { now } = page.data;
  const again = page.may("act") && (task.state === "dead" || (task.state === "cancelled" && task.terms.keep_args));
  const end = ENDED.includes(task.state) ? task.ended : now;
  const axis = axisOf(rows, end);
  const to = (number) => at(`tasks/${task.id}`, { page: number });
  const gap = (one) => h("tr", { key: one.key, class: one.depth && "part" }, h("td", { colspan: again ? 6 : 5, class: "soft" },
    link(to(one.page), `${count(one.left_out)} more`), `: ${stateCounts(one.text)}`));
  const row = (one) => {
    const state = h("span", { class: `pill ${lookOf(one.state)}` }, STATES[one.state] ?? one.state);
    const took = !one.is_moment && one.began > 0 && duration((one.ended || end) - one.began);
    const button = again && one.is_step && againButton(page, task, one);
    return h("tr", { key: one.key, class: one.depth && "part" },
      h("th", { scope: "row" }, one.child ? link(taskAt(one.child), short(one.name)) : short(one.name), " ",
        !UNDO_KINDS.includes(one.kind) && h("span", { class: "soft kind" }, one.kind, one.task && one.task !== one.name && [" ", short(one.task, 40)]),
        about(one, now),
        one.answer && h("small", { key: "answer", class: "clamp" }, one.state === "answered" ? "Answer: " : "No answer: ", own(one.answer)),
        one.value && h("details", { key: "value" }, h("summary", {}, "Value"), h("pre", { tabindex: 0 }, one.value)),
        one.error && h("details", { key: "error" }, h("summary", {}, "Traceback"), h("pre", { tabindex: 0 }, one.error)),
        h("div", { class: "narrow" }, one.began > 0 && bar(one, end, axis), button)),
      h("td", { class: "state" }, state, h("small", { class: "narrow" }, took)),
      h("td", { class: "wide axis" }, one.began > 0 && bar(one, end, axis)),
      h("td", { class: "num wide soft" }, moment(one.began, now)),
      h("td", { class: "num wide" }, took),
      again && h("td", { class: "act wide" }, button));
  };
  const columns = [["Step"], ["State", "state"], ["Time, not to scale", "wide"], ["Began", "num wide"], ["Took", "num wide"], again && ["", "wide"]];
  return h("section", { key: "steps" },
    h("h2", {}, "Timeline", h("span", {}, `${duration(end - task.submitted)}, ${count(all)} ${all === 1 ? "step" : "steps"}, ${size(bytes)}`), pages.page && link(taskAt(task.id), "Summary")),
    rows.length ? table(columns, rows.map((one) => (one.left_out ? gap(one) : row(one))), "steps") : empty("No step has been stored yet."),
    hidden && note("The values are hidden: only workers can read them."),
    pages.page && numbered(pages, to));
}
