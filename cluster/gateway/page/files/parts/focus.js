// Keeps the keyboard's focus near its place when a redraw removes the control that has it.
//
// A browser moves such a focus to the start of the document. After retrying one row of a list, the
// user would have to tab through the header and all earlier rows again.

const CONTROLS = "a[href], button, input, select, textarea, summary, [tabindex='0']";

// The control that last had the keyboard's focus outside a dialog, and each of its ancestors with
// the index of the control in it. It is null after the user has clicked.
let lastFocus = null;
// The control that last had the focus in a dialog. A running action disables it for a while.
let lastDialogControl = null;

// Calls `redraw`, and afterwards gives the focus back if it was lost.
export function keepingFocus(redraw) {
  const focused = document.activeElement;
  remember(focused);
  redraw();
  // An element also loses the focus when it is moved.
  if (focused?.isConnected && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
  if (document.activeElement !== document.body) return;
  const successor = document.querySelector("dialog[open]")
    ? lastDialogControl
    : (document.querySelector("[autofocus]") ?? findSuccessor());
  successor?.focus({ preventScroll: true });
}

function remember(control) {
  if (control?.closest("dialog")) {
    lastDialogControl = control;
    return;
  }
  if (!control?.matches(":focus-visible")) return;
  const ancestors = [];
  for (let parent = control.parentElement; parent; parent = parent.parentElement) {
    ancestors.push({ parent, index: controlsIn(parent).indexOf(control) });
    if (parent.matches("main, header")) break;
  }
  lastFocus = { control, ancestors };
}

// Returns the control that has taken the place of the remembered one, such as the same button in
// the next row. Returns null if the remembered control is still usable.
function findSuccessor() {
  if (!lastFocus || isUsable(lastFocus.control)) return null;
  for (const { parent, index } of lastFocus.ancestors) {
    const controls = controlsIn(parent);
    if (controls.length > 0) return controls[index] ?? controls.at(-1);
  }
  return document.querySelector("h1");
}

function controlsIn(parent) {
  return [...parent.querySelectorAll(CONTROLS)].filter(isUsable);
}

function isUsable(control) {
  return control.isConnected && !control.disabled && control.getClientRects().length > 0;
}

addEventListener("pointerdown", () => {
  lastFocus = null;
  lastDialogControl = null;
});
