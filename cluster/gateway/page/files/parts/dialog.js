// Asks before something is done, does it, and says what came of it.

import { act as send } from "./ask.js";
import { h, own, patch } from "./dom.js";
import { progress } from "./pieces.js";

// A button for an action that is one request. What is typed into `ask.fields` goes with `given`.
export function actButton(page, { about = "", ...ask }, name, given, said) {
  const label = `${ask.yes} ${about}`.trim();
  const run = async ({ typed }) => {
    const told = await send(name, { ...given, ...typed });
    return typeof said === "function" ? said(told) : said;
  };
  const onclick = () => page.confirm({ title: `${label}?`, ...ask }, run);
  return h("button", { key: name, type: "button", "aria-label": label, onclick }, ask.yes);
}

function valueOf({ type, value }) {
  if (type === "number") return Number(value);
  return type === "datetime-local" ? new Date(value).toISOString() : value.trim();
}

// Shows a question. `act(work)` does what it asks, and `done` gets what that returns.
//
// `prepare(work)` runs before the question can be confirmed, and returns changes to it, such as the
// text with an exact count; `yes: null` leaves nothing to confirm. Both may report their progress
// with `work.tell(text, seen, total)`, and end early when `work.stopped()`.
export function confirmed({ prepare = null, ...question }, act, done) {
  const dialog = document.createElement("dialog");
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.onclose = () => dialog.remove();
  let state = { fields: [], ...question, ready: !prepare, acting: false, failed: false, said: "", bar: null };
  const work = {
    tell: (said, seen, total) => draw({ said, bar: progress(seen, total) }),
    stopped: () => !dialog.open,
  };
  const fail = (error) => draw({ acting: false, failed: true, said: error.message, bar: null });

  function draw(change) {
    state = { ...state, ...change };
    const { title, text, fields, yes, danger, ready, acting, failed, said, bar } = state;
    patch(dialog, [
      h("h2", { id: "dialog-title" }, title),
      h("p", { key: "text" }, text),
      ...fields.map(field),
      bar,
      h("p", { key: "said", role: "status", class: failed ? "err" : "soft" }, said),
      h("div", { key: "choice", class: "choice" },
        h("button", { type: "button", onclick: () => dialog.close() }, acting ? "Stop" : failed || !yes ? "Back" : "Dismiss"),
        yes && h("button", { type: "button", class: danger ? "danger" : "main", disabled: acting || !ready, onclick: run }, yes)),
    ]);
  }

  const inputs = () => [...dialog.querySelectorAll("input, textarea")];

  // With `rows` it has several lines. `choices` fill it in. `hint(texts)` follows what is typed.
  function field({ label, hint, choices = [], ...input }) {
    const texts = Object.fromEntries(inputs().map((one) => [one.name, one.value.trim()]));
    const choose = (value) => {
      inputs().find((one) => one.name === input.name).value = value;
      draw({});
    };
    const choice = (one) => h("button", { type: "button", "aria-pressed": String(one === (texts[input.name] ?? input.value)), onclick: () => choose(one) }, own(one));
    const id = hint && `hint-${input.name}`;
    return h("div", { key: `field ${input.name}`, class: "field" },
      h("label", {}, label, h(input.rows ? "textarea" : "input", { ...input, "aria-describedby": id, oninput: () => draw({}), onkeydown: input.rows ? null : enter })),
      choices.length > 1 && h("div", { class: "choices" }, choices.map(choice)),
      hint && h("small", { id }, hint(texts)));
  }

  function enter(event) {
    if (event.key === "Enter" && !event.isComposing && !state.acting) run();
  }

  async function run() {
    if (!inputs().every((one) => one.reportValidity())) return;
    const typed = Object.fromEntries(inputs().filter((one) => one.value).map((one) => [one.name, valueOf(one)]));
    draw({ acting: true, failed: false, said: "Working…" });
    try {
      const result = await act({ ...work, typed });
      dialog.close();
      done(result);
    } catch (error) {
      if (dialog.open) fail(error);
      else done({ text: error.message, level: "bad" });
    }
  }

  document.body.append(dialog);
  draw({});
  dialog.querySelector("textarea")?.setSelectionRange(0, 0);
  dialog.showModal();
  prepare?.(work).then((change) => draw({ ...change, ready: true, said: "", bar: null }), fail);
}
