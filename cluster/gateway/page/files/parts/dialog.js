// The dialog that asks the user to confirm an action, runs it, and reports the result.
//
// A *question* describes a dialog:
//   title, text  its heading and its explanation
//   notes        the items of a list below the text
//   yes          the label of the button that confirms, or null if there is nothing to confirm
//   danger       whether that button is drawn as destructive
//   fields       its inputs; see `Dialog.#field`
//   checkbox     the label of a checkbox below them, which is checked at first
//   doubt        a function that receives the typed values, and may return a sentence about a
//                likely mistake. The user must then confirm once more
//   prepare      an async function that runs before the user can confirm. It returns changes to the
//                question, such as a text with an exact count, and may replace the `action`
//
// If a request gets no answer, the dialog locks its fields and keeps its idempotency key. So
// confirming again repeats the same request, which the cluster carries out only once.

import { newIdempotencyKey, OutcomeUnknown, sendAction } from "./ask.js";
import { h, own, patch } from "./dom.js";
import { button, progressBar } from "./pieces.js";
import { closestNames } from "./closest_names.js";

const SEND_AGAIN_ADVICE =
  "The request may still be carried out. You can send it again: it takes effect only once.";
const EARLIER_REQUEST_NOTE = "Your earlier request may have been carried out.";
const STILL_WAITING = {
  text: "The request was already sent, and may still be carried out.",
  details: ["Its result will appear here, unless you reload the page."],
  level: "warn",
};
const NEVER_ANSWERED = {
  text: "The request got no answer. It may have been carried out, or may still be.",
  details: ["Check its effect before you repeat the action."],
  level: "warn",
};

// Shows a question, runs `action` if the user confirms, and passes its result to `onDone`.
//
// `action` and the question's `prepare` receive an object with two functions. They may report their
// progress with `report(text, done, total)`, and should return early once `isStopped()` is true.
// For `action`, the object also has `typed`, the values of the fields that are not empty,
// `isChecked`, the state of the checkbox, `key`, the idempotency key to send, and `ageMs`, the time
// since that key was first sent.
export function openDialog({ prepare = null, ...question }, action, onDone) {
  new Dialog(question, action, onDone).open(prepare);
}

// Draws the button for an action that is a single request.
//
// `subject` names the thing that it acts on. The typed values are added to `body`, after they have
// passed through `select(typed, ageMs)`. `success` is the message to show afterwards, or a function
// that derives it from the response and the typed values.
export function actionButton(
  page,
  { action, body = {}, subject = "", question, select = (typed) => typed, success, key = action },
) {
  const label = `${question.yes} ${subject}`.trim();
  const run = async ({ typed, key, ageMs }) => {
    const response = await sendAction(action, { ...body, ...select(typed, ageMs), key });
    return typeof success === "function" ? success(response, typed) : success;
  };
  const onclick = () => page.confirm({ title: `${label}?`, ...question }, run);
  return button({ key, "aria-label": label, onclick }, question.yes);
}

class Dialog {
  #element = document.createElement("dialog");
  #onDone;
  #key = newIdempotencyKey();
  #firstSentAt = 0;
  // The question, its action, and how far `prepare` and the action have come.
  #state;
  // What `prepare` and the action receive.
  #controls = {
    report: (status, done, total) => this.#update({ status, bar: progressBar(done, total) }),
    isStopped: () => !this.#element.open,
  };

  constructor(question, action, onDone) {
    this.#onDone = onDone;
    this.#state = {
      fields: [],
      notes: [],
      ...question,
      action,
      isChecked: Boolean(question.checkbox),
      isRunning: false,
      hasFailed: false,
      isUnanswered: false, // whether a request has an unknown outcome
      isDoubted: false, // whether `doubt` is shown for the values as they are now
      status: "",
      bar: null,
    };
  }

  open(prepare) {
    const element = this.#element;
    element.setAttribute("aria-labelledby", "dialog-title");
    element.onclose = () => this.#onClose();
    document.body.append(element);
    this.#update({ isPrepared: !prepare });
    element.querySelector("textarea")?.setSelectionRange(0, 0);
    element.showModal();
    if (!prepare) return;
    prepare(this.#controls).then(
      (changes) => this.#update({ ...changes, isPrepared: true, status: "", bar: null }),
      (error) => this.#showError(error.message),
    );
  }

  // A request that was sent cannot be taken back, so closing must not look like a cancellation.
  #onClose() {
    this.#element.remove();
    if (this.#state.isRunning) this.#onDone(STILL_WAITING);
    else if (this.#state.isUnanswered) this.#onDone(NEVER_ANSWERED);
  }

  async #confirm() {
    const { yes, doubt, isPrepared, isRunning, isUnanswered, isDoubted } = this.#state;
    if (!yes || !isPrepared || isRunning) return;
    const inputs = this.#inputs();
    if (!inputs.every((input) => input.reportValidity())) return;
    const filledInputs = inputs.filter((input) => input.value);
    const typed = Object.fromEntries(filledInputs.map((input) => [input.name, parseInput(input)]));
    const doubtText = !isDoubted && !isUnanswered && doubt?.(typed);
    if (doubtText) this.#update({ isDoubted: true, hasFailed: true, status: doubtText });
    else await this.#run(typed);
  }

  async #run(typed) {
    this.#update({ isRunning: true, hasFailed: false, status: "Working…" });
    const now = Date.now();
    if (!this.#state.isUnanswered) this.#firstSentAt = now;
    const ageMs = Math.max(0, now - this.#firstSentAt);
    const { action, isChecked } = this.#state;
    let result;
    try {
      result = await action({ ...this.#controls, typed, isChecked, key: this.#key, ageMs });
    } catch (error) {
      this.#onFailure(error);
      return;
    }
    this.#update({ isRunning: false, isUnanswered: false });
    this.#element.close();
    this.#onDone(result);
  }

  #onFailure(error) {
    const isUnknown = error instanceof OutcomeUnknown;
    let text = error.message;
    if (isUnknown) text += ` ${SEND_AGAIN_ADVICE}`;
    else if (this.#state.isUnanswered) text += ` ${EARLIER_REQUEST_NOTE}`;
    else this.#key = newIdempotencyKey(); // The user may now change the request.
    this.#state.isUnanswered ||= isUnknown;
    this.#showError(text);
    if (this.#element.open) return;
    const details = [error.message, ...NEVER_ANSWERED.details];
    this.#onDone(isUnknown ? { ...NEVER_ANSWERED, details } : { text, level: "bad" });
  }

  #showError(status) {
    this.#update({ isRunning: false, hasFailed: true, status, bar: null });
  }

  #onEdit() {
    const withoutDoubt = { isDoubted: false, hasFailed: false, status: "" };
    this.#update(this.#state.isDoubted ? withoutDoubt : {});
  }

  #update(changes) {
    this.#state = { ...this.#state, ...changes };
    this.#draw();
  }

  #draw() {
    const { title, text, notes, fields, bar, status, hasFailed } = this.#state;
    const items = notes.map((note) => h("li", {}, h("p", {}, note)));
    patch(this.#element, [
      h("h2", { id: "dialog-title" }, title),
      h("p", { key: "text" }, text),
      items.length > 0 && h("ul", { key: "notes" }, items),
      ...fields.map((field) => this.#field(field)),
      this.#checkbox(),
      bar,
      h("p", { key: "said", role: "status", class: hasFailed ? "err" : "soft" }, status),
      h("div", { key: "choice", class: "choice" }, this.#closeButton(), this.#confirmButton()),
    ]);
  }

  #closeButton() {
    const { yes, isRunning, hasFailed } = this.#state;
    let label = "Dismiss";
    if (isRunning) label = "Stop";
    else if (hasFailed || !yes) label = "Back";
    return button({ onclick: () => this.#element.close() }, label);
  }

  #confirmButton() {
    const { yes, danger, isRunning, isPrepared, isUnanswered, isDoubted } = this.#state;
    if (!yes) return null;
    let label = yes;
    if (isUnanswered) label = "Send again";
    else if (isDoubted) label = `${yes} anyway`;
    const disabled = isRunning || !isPrepared;
    const onclick = () => this.#confirm();
    return button({ class: danger ? "danger" : "main", disabled, onclick }, label);
  }

  #isLocked() {
    return this.#state.isRunning || this.#state.isUnanswered;
  }

  // Draws a field. With the attribute `rows`, it has several lines. `choices` are values that a
  // click fills in; of many, those closest to the text are shown. `hint(texts)` draws a hint from
  // the current texts of all fields.
  #field({ label, hint, choices = [], ...attributes }) {
    const { name } = attributes;
    const texts = Object.fromEntries(
      this.#inputs().map((input) => [input.name, input.value.trim()]),
    );
    const currentText = texts[name] ?? attributes.value;
    const hintId = hint && `hint-${name}`;
    const isMultiline = Boolean(attributes.rows);
    const input = h(isMultiline ? "textarea" : "input", {
      ...attributes,
      "aria-describedby": hintId,
      readonly: this.#isLocked(),
      oninput: () => this.#onEdit(),
      onkeydown: isMultiline ? null : (event) => this.#runOnEnter(event),
    });
    const choiceButtons = closestNames(choices, currentText ?? "").map((choice) =>
      this.#choiceButton(name, choice, currentText),
    );
    const hasOtherChoice = choices.some((choice) => choice !== currentText);
    return h(
      "div",
      { key: `field ${name}`, class: "field" },
      h("label", {}, label, input),
      hasOtherChoice && h("div", { class: "choices" }, choiceButtons),
      hint && h("small", { id: hintId }, hint(texts)),
    );
  }

  #checkbox() {
    const { checkbox: label, isChecked } = this.#state;
    if (!label) return null;
    const input = h("input", {
      type: "checkbox",
      checked: isChecked,
      disabled: this.#isLocked(),
      onchange: (event) => this.#update({ isChecked: event.target.checked }),
    });
    return h("label", { key: "checkbox", class: "option" }, input, label);
  }

  #choiceButton(fieldName, choice, currentText) {
    const onclick = () => {
      const input = this.#inputs().find((input) => input.name === fieldName);
      input.value = choice;
      this.#onEdit();
    };
    const isPressed = String(choice === currentText);
    const properties = { key: choice, "aria-pressed": isPressed, disabled: this.#isLocked() };
    return button({ ...properties, onclick }, own(choice));
  }

  #runOnEnter(event) {
    if (event.key === "Enter" && !event.isComposing && !event.repeat) this.#confirm();
  }

  #inputs() {
    return [...this.#element.querySelectorAll(".field :is(input, textarea)")];
  }
}

// Converts the text of an input to the value that is sent.
function parseInput({ type, value }) {
  if (type === "number") return Number(value);
  if (type === "datetime-local") return new Date(value).toISOString();
  return value.trim();
}
