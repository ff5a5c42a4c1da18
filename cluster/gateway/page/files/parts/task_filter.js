// The filter of the task list, which is kept in the address, and the form that edits it.

import { isGiven, navigate, replaceAddress, viewUrl } from "./address.js";
import { h } from "./dom.js";
import { button, link } from "./pieces.js";
import {
  capitalize,
  formatCause,
  formatWait,
  joinPresent,
  STATE_LABELS,
  timeZoneName,
} from "./words.js";

const CONDITIONS = [
  "queue",
  "state",
  "name",
  "unnamed",
  "tag",
  "since",
  "until",
  "error",
  "message",
  "text",
  "waits_for",
];

// The address that the last choice of a state led to, for as long as that field has the focus.
let chosenStateUrl = null;

// Returns the conditions in the page's address.
export function currentFilter({ query }) {
  const names = CONDITIONS.filter((name) => isGiven(name, query[name]));
  return Object.fromEntries(names.map((name) => [name, query[name]]));
}

export function hasConditions(filter) {
  return Object.keys(filter).length > 0;
}

// Returns whether the user has edited the form without applying it.
export function hasUnappliedChanges(filter) {
  const typed = Object.entries(typedConditions(filter));
  return typed.some(([name, value]) => (value ?? "") !== (filter[name] ?? ""));
}

export function filterForm(page) {
  const filter = currentFilter(page);
  const onsubmit = (event) => {
    event.preventDefault();
    navigate(changedFilterUrl(filter, typedConditions(filter)));
  };
  const fields = [
    stateField(filter),
    field(page, "Queue", "queue"),
    field(page, "Task name", "name"),
    field(page, "Tag", "tag"),
    timeField(page, "Submitted since", "since"),
    timeField(page, "Submitted before", "until"),
    field(page, "Text in tags, arguments or errors", "text"),
  ];
  const form = h(
    "form",
    { class: "filter", "aria-label": "Filter", onsubmit },
    fields,
    formButtons(page, filter),
    chips(filter),
  );
  return h("section", { key: "filter" }, form);
}

export function changedFilterUrl(filter, changes) {
  return viewUrl("tasks", { ...filter, ...changes });
}

function stateField(filter) {
  const options = Object.entries(STATE_LABELS).map(([state, label]) =>
    h("option", { value: state }, capitalize(label)),
  );
  const onchange = (event) => event.target.form.reportValidity() && applyState(filter);
  const onblur = () => {
    chosenStateUrl = null;
  };
  const select = h(
    "select",
    { name: "state", value: filter.state ?? "", onchange, onblur },
    h("option", { value: "" }, "Any"),
    options,
  );
  return h("label", {}, "State", select);
}

// Each arrow key changes the state, so a series of changes makes only one entry in the history.
function applyState(filter) {
  const url = changedFilterUrl(filter, typedConditions(filter));
  if (location.hash === chosenStateUrl) replaceAddress(url);
  else navigate(url);
  chosenStateUrl = url;
}

// Draws a text field. A narrow screen hides the empty fields, except the tag, until the user asks.
function field(page, label, name, attributes = {}) {
  const value = page.query[name] ?? "";
  const isOptional = !value && name !== "tag" && !page.local.showsAllFields;
  const className = joinPresent([attributes.type, isOptional && "wide"], " ");
  const input = h("input", {
    name,
    value,
    dir: "auto",
    autocomplete: "off",
    spellcheck: "false",
    ...attributes,
  });
  return h("label", { class: className }, label, input);
}

function timeField(page, label, name) {
  const attributes = {
    type: "datetime-local",
    value: toLocalTime(page.query[name]),
    max: "9999-12-31T23:59",
  };
  return field(page, `${label} (${timeZoneName()})`, name, attributes);
}

function formButtons(page, filter) {
  const showAllFields = () => {
    page.local.showsAllFields = true;
    page.draw();
  };
  return h(
    "div",
    { class: "acts" },
    h("button", { class: "main" }, "Apply"),
    !page.local.showsAllFields &&
      button({ key: "more", class: "narrow", onclick: showAllFields }, "More filters"),
    hasConditions(filter) && link(viewUrl("tasks"), "Clear"),
  );
}

// Draws the conditions that have no field, each as a link that removes it.
function chips(filter) {
  const hasCause = "error" in filter || "message" in filter;
  const links = [
    hasCause && chip(filter, `Failed with ${formatCause(filter)}`, { error: null, message: null }),
    filter.waits_for &&
      chip(filter, `Waiting for ${formatWait(filter.waits_for)}`, { waits_for: null }),
    filter.unnamed && chip(filter, "Without a name", { unnamed: null }),
  ];
  return links.some(Boolean) && h("div", { class: "chips" }, links);
}

function chip(filter, text, removal) {
  const href = changedFilterUrl(filter, removal);
  const label = `Remove the filter: ${text}`;
  return h("a", { class: "chip", href, "aria-label": label }, h("span", {}, text), "✕");
}

// Returns the conditions in the fields of the form.
function typedConditions(filter) {
  const elements = [...document.querySelector("form.filter").elements];
  const inputs = elements.filter((element) => element.name);
  return Object.fromEntries(
    inputs.map((input) => [input.name, readInput(input, filter[input.name])]),
  );
}

// Returns the condition in an input. An unedited input keeps the exact value that is applied.
function readInput({ type, value }, appliedValue) {
  if (type !== "datetime-local") return value === appliedValue ? value : value.trim();
  if (value === toLocalTime(appliedValue)) return appliedValue;
  return value && new Date(value).toISOString();
}

// Formats a time as the value of a datetime-local input. Returns "" if the time is invalid.
function toLocalTime(text) {
  const date = new Date(text);
  if (Number.isNaN(date.getTime())) return "";
  const localDate = new Date(date - date.getTimezoneOffset() * 60_000);
  return localDate.toISOString().slice(0, "YYYY-MM-DDTHH:MM".length);
}
