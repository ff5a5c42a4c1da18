// Decides where the window scrolls and where the focus goes when the address changes.
//
// A *place* is a scroll position, and the selector of the link that has the keyboard's focus. The
// browser cannot restore either when the user goes back, because a view's content arrives later.

import { resetFields } from "./dom.js";

// The links that change how a view shows its content, such as the order of a table.
const SWITCHES = ".tabs a, thead a";
const CURRENT_SWITCH = "main [aria-current='true']";
// After one of these events, the user has chosen another place.
const USER_EVENTS = ["wheel", "pointerdown", "keydown"];

// The place at which the user left each entry of the history, by the entry's id.
const placesByEntry = new Map();
let entryId = currentEntryId();
// The place to go to as soon as the view has drawn enough content, or null.
let destination = null;

// Calls `openView` after a change of the address, and moves to the right place in the new view.
// `openView` returns whether the view is of the same kind as before.
export function changePlace(openView) {
  const focused = document.activeElement;
  const usesKeyboard = focused.matches(":focus-visible");
  const href = usesKeyboard && focused.getAttribute("href");
  const left = { top: scrollY, selector: href && `main a[href="${CSS.escape(href)}"]` };
  const isSwitch = focused.matches(SWITCHES);
  placesByEntry.set(entryId, destination ?? left);
  entryId = currentEntryId();
  destination = null;

  const isSameView = openView();
  resetFields();
  // If the user changed a filter, the focus stays in its field.
  const isFiltering = isSameView && document.activeElement.matches("input, select, form button");
  if (!isFiltering) {
    document.getElementById("title")?.focus();
    scrollTo(0, 0);
  }
  if (placesByEntry.has(entryId)) destination = placesByEntry.get(entryId);
  else if (isSameView && isSwitch) destination = { ...left, selector: href && CURRENT_SWITCH };
  approachDestination();
}

// Returns the id of the history's current entry. A new entry gets one.
function currentEntryId() {
  if (!history.state) history.replaceState(Math.random(), "");
  return history.state;
}

function approachDestination() {
  if (!destination) return;
  const { top, selector } = destination;
  const link = selector && document.querySelector(selector);
  if (link) link.focus({ preventScroll: true });
  scrollTo(0, top);
  const hasArrived = Math.abs(scrollY - top) < 1 && (link || !selector);
  if (hasArrived) destination = null;
}

history.scrollRestoration = "manual";
new MutationObserver(approachDestination).observe(document.body, {
  childList: true,
  subtree: true,
});
for (const name of USER_EVENTS) {
  addEventListener(name, () => {
    destination = null;
  });
}
