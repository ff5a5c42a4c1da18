// Says when the data on the page are not current, and how old they are.

import { h } from "./dom.js";
import { formatBriefDuration, timeElement } from "./words.js";

// If no poll has succeeded for this long, the data are marked as old, even before a request fails.
const CURRENT_MS = 8_000;
// How many views the page can still show while its node does not respond.
const REMEMBERED_COUNT_MAX = 20;

// Returns whether the page has lost touch with its node, and so knows nothing about the present.
export function isCutOff({ pollError, head, polledAt }) {
  return Boolean(pollError) || (head !== null && Date.now() - polledAt > CURRENT_MS);
}

// Returns whether the page shows the cluster as it is now.
export function isCurrent(page) {
  return !isCutOff(page) && !page.head?.stale;
}

// The last data of the views that the user has left, by their addresses.
export class LastSeen {
  #views = new Map();

  remember(address, { data, dataAt, local }) {
    if (!data) return;
    this.#views.delete(address);
    this.#views.set(address, { data, dataAt, local });
    const [oldestAddress] = this.#views.keys();
    if (this.#views.size > REMEMBERED_COUNT_MAX) this.#views.delete(oldestAddress);
  }

  recall(address) {
    return this.#views.get(address);
  }

  clear() {
    this.#views.clear();
  }
}

// Draws the short mark for the header, which stays in sight while the user scrolls.
export function ageMark(page) {
  if (isCurrent(page) || !page.data) return null;
  return h("span", { key: "age", class: "pill retrying" }, "Old data");
}

// Draws the notice that says why the data are old, and how old they are.
export function ageNotice(page) {
  if (isCurrent(page)) return null;
  const properties = { key: "trouble", class: "notice bad" };
  if (!isCutOff(page)) return h("p", properties, "No leader answers. ", ownCopyText(page.head));
  return h("p", properties, h("span", { role: "alert" }, troubleText(page)), " ", ageText(page));
}

function troubleText({ pollError, head }) {
  const nodeName = head?.node ?? "This node";
  if (!pollError) return `Waiting for ${nodeName}.`;
  return pollError.status ? pollError.message : `${nodeName} is not responding. Retrying.`;
}

function ageText({ head, data, dataAt, polledAt }) {
  if (!head) return null;
  if (!data) return `Its last answer was ${ageOf(polledAt)} ago, before you opened this view.`;
  if (head.stale) return ownCopyText(head);
  return `The data shown is ${ageOf(dataAt)} old.`;
}

function ownCopyText({ node, now }) {
  return [`The data shown is ${node}'s own copy, as of `, timeElement(now, Date.now()), "."];
}

function ageOf(time) {
  const wholeSecs = Math.ceil((Date.now() - time) / 1000);
  return formatBriefDuration(1000 * Math.max(wholeSecs, 1));
}
