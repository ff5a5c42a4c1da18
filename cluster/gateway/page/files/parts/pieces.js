// Small elements that several views use.

import { navigate, viewUrl } from "./address.js";
import { h, own } from "./dom.js";
import { capitalize, dash, formatCount } from "./words.js";

const PAGER_PROPERTIES = { key: "pages", class: "pages", "aria-label": "Pages" };

// Draws the text that stands in for missing content.
export function emptyNote(...content) {
  return h("p", { class: "empty" }, content);
}

// Draws the `text` that says that there is nothing to list. A restricted key cannot know that.
export function noneNote(page, text) {
  return emptyNote(page.isRestricted() ? `Your key sees none. ${restrictionText(page)}` : text);
}

export function restrictionText(page) {
  return `It is restricted to the queues ${own(page.head.scope)}.`;
}

export function note(...content) {
  return h("p", { class: "note" }, content);
}

export function link(href, ...content) {
  return h("a", { class: "link", href }, content);
}

// Draws a button that does not submit its form.
export function button(properties, ...content) {
  return h("button", { type: "button", ...properties }, content);
}

// Draws a cell of a table.
export function cell(className, ...content) {
  return h("td", { class: className }, content);
}

// Draws preformatted text, which the keyboard can scroll.
export function preformatted(text) {
  return h("pre", { tabindex: 0 }, text);
}

// Draws preformatted text that is hidden until the user clicks its title.
export function foldedText(key, title, text) {
  return h("details", { key }, h("summary", {}, title), preformatted(text));
}

// Draws the line below a failure's headline: where the error was raised, and what became of it.
export function failureDetails(details, className = "") {
  if (details.length === 0) return null;
  const text = details.map((detail) => own(capitalize(detail))).join(" · ");
  return h("small", { class: `failure-details ${className}` }, text);
}

// Draws a table. Each column is [title, class], or false to leave it out. The column of the buttons
// has the title "".
export function table(columns, rows, className = null) {
  const headers = columns.filter(Boolean).map(columnHeader);
  return h(
    "table",
    { key: "table", class: className },
    h("thead", {}, h("tr", {}, headers)),
    h("tbody", {}, rows),
  );
}

function columnHeader([title, className]) {
  const content = title || h("span", { class: "unseen" }, "Actions");
  return h("th", { scope: "col", class: className }, content);
}

// Draws a list of [name, value] pairs.
export function factList(facts, className = "") {
  const items = facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)));
  return h("dl", { class: `figures ${className}` }, items);
}

// Draws links to the first and the next page of a list. `urlAfter(cursor)` is a page's address.
export function cursorPager(page, nextCursor, urlAfter, nextLabel = "Next") {
  const isFirstPage = !page.query.after;
  if (isFirstPage && !nextCursor) return null;
  return h(
    "nav",
    PAGER_PROPERTIES,
    !isFirstPage && h("a", { href: urlAfter("") }, "First page"),
    nextCursor && h("a", { href: urlAfter(nextCursor) }, nextLabel),
  );
}

// Draws links to the previous and the next page of a list. `pageUrl(number)` is a page's address.
export function numberedPager({ page: number, last_page: lastNumber }, pageUrl) {
  const hasSeveralPages = lastNumber > 1;
  if (!hasSeveralPages) return null;
  return h(
    "nav",
    PAGER_PROPERTIES,
    number > 1 && h("a", { key: "previous", href: pageUrl(number - 1) }, "Previous"),
    `Page ${number} of ${lastNumber}`,
    number < lastNumber && h("a", { key: "next", href: pageUrl(number + 1) }, "Next"),
  );
}

// Draws the input for a view's parameter `find`.
export function findField(page, path, label) {
  const onchange = (event) => {
    const find = event.target.value.trim();
    navigate(viewUrl(path, { ...page.query, page: "", after: "", find }));
  };
  // The field's own clear button and the Escape key cause an input without a type, and no change.
  const oninput = (event) => {
    if (!event.inputType && !event.target.value) onchange(event);
  };
  return h("input", {
    key: "find",
    type: "search",
    dir: "auto",
    "aria-label": label,
    placeholder: "Filter by name",
    value: page.query.find ?? "",
    onchange,
    oninput,
  });
}

// Draws the tabs for a view's parameter `paused`. `countText` says how many rows are paused.
export function pausedTabs(page, path, countText) {
  const tab = (paused, label) => {
    const href = viewUrl(path, { ...page.query, page: "", paused });
    const isCurrent = Boolean(page.query.paused) === Boolean(paused);
    return h("a", { href, "aria-current": isCurrent && "true" }, label);
  };
  const tabs = [tab("", "all"), tab("1", `paused ${countText}`)];
  return h("nav", { key: "tabs", class: "tabs", "aria-label": "Rows to show" }, tabs);
}

// Draws a link in the shape of a small box.
export function chipLink(href, ...content) {
  return h("a", { class: "chip", href }, h("span", {}, content));
}

// Explains a page without rows. `emptyListText` is true only if the list has no other page.
export function emptyPageNote(page, nextCursor, emptyListText) {
  if (nextCursor) return emptyNote("None found so far. The list continues on the next page.");
  if (page.query.after) return emptyNote("The list has no further entries.");
  return emptyNote(emptyListText);
}

// Draws a count that links to its tasks.
export function countLink(count, filter, text = formatCount(count), className = "count") {
  if (!count) return dash();
  return h("a", { class: className, href: viewUrl("tasks", filter) }, text);
}

// Draws a progress bar. `total` is an estimate, or null if it is unknown.
export function progressBar(done, total) {
  if (!total) return h("progress", { key: "unknown", "aria-label": "Progress" });
  const max = Math.max(total, done);
  return h("progress", { key: "known", "aria-label": "Progress", max, value: done });
}
