// Asks before something is done, does it, and says what came of it.

import { act as send } from "./ask.js";
import { h, patch } from "./dom.js";

let dialog = null;

// A button for an act that is one request. What is typed into `ask.fields` goes with `given`.
export function actButton(page, { about = "", ...ask }, name, given, said) {
  const label = `${ask.yes} ${about}`.trim();
  const run = async (_tell, _stopped, typed) => {
    const told = await send(name, { ...given, ...typed });
    return typeof said === "function" ? said(told) : said;
  };
  return h("button", { type: "button", "aria-label": label, onclick: () => page.confirm({ title: `${label}?`, ...ask }, run) }, ask.yes);
}

function valueOf({ type, value }) {
  if (type === "number") return Number(value);
  return type === "datetime-local" ? new Date(value).toISOString() : value.trim();
}

// `act(tell, stopped, typed)` does it, may tell how far it is, and returns what to say at the end.
export function confirmed({ title, text, yes, danger = false, fields = [] }, act, done) {
  if (!dialog) {
    dialog = document.createElement("dialog");
    dialog.setAttribute("aria-labelledby", "dialog-title");
    document.body.append(dialog);
  }
  let state = { busy: false, said: "", failed: false };
  const close = () => dialog.close();
  const draw = (change) => {
    state = { ...state, ...change };
    patch(dialog, [
      h("h2", { id: "dialog-title" }, title),
      h("p", {}, text),
      ...fields.map(({ label, ...input }) => h("label", {}, label, h("input", { ...input, onkeydown: enter }))),
      h("p", { role: "status", class: state.failed ? "err" : "soft" }, state.said),
      h("div", { class: "choice" },
        h("button", { type: "button", onclick: close }, state.busy ? "Stop" : state.failed ? "Back" : "Dismiss"),
        h("button", { type: "button", class: danger ? "danger" : "main", disabled: state.busy, onclick: run }, yes)),
    ]);
  };
  function enter(event) {
    if (event.key === "Enter" && !event.isComposing && !state.busy) run();
  }
  async function run() {
    const inputs = [...dialog.querySelectorAll("input")];
    if (!inputs.every((one) => one.reportValidity())) return;
    const typed = Object.fromEntries(inputs.filter((one) => one.value).map((one) => [one.name, valueOf(one)]));
    draw({ busy: true, failed: false, said: "Working…" });
    try {
      const said = await act((progress) => draw({ said: progress }), () => !dialog.open, typed);
      close();
      done(said);
    } catch (error) {
      draw({ busy: false, failed: true, said: error.message });
    }
  }
  dialog.replaceChildren(); // with what was typed for the question before
  draw({});
  dialog.showModal();
}
