// Builds and parses the addresses of views. They are URL fragments, so the UI works under any path.

import { STATE_LABELS } from "./words.js";

// Matches a fragment such as "#/queues/mail?state=dead".
const FRAGMENT = /^#?\/?(?<section>[^/?]*)\/?(?<name>[^?]*)\??(?<query>.*)$/;
// Matches the end of a time such as "12:30+01:00", after its "+" was decoded as a space.
const OFFSET_AFTER_SPACE = /(:[\d.]+) (\d\d(:?\d\d)?)$/;

// Returns whether a parameter has a value. An empty `error` or `message` counts as a value, because
// a failure group may have either.
export function isGiven(name, value) {
  if (value === "") return name === "error" || name === "message";
  return Boolean(value);
}

// Encodes the parameters that have a value.
export function queryString(parameters) {
  const given = Object.entries(parameters).filter(([name, value]) => isGiven(name, value));
  return new URLSearchParams(given).toString();
}

// Returns the address of a view, such as "#/queues?find=mail".
export function viewUrl(path, parameters = {}) {
  const query = queryString(parameters);
  return query ? `#/${path}?${query}` : `#/${path}`;
}

export function queueUrl(name, parameters) {
  return viewUrl(`queues/${encodeURIComponent(name)}`, parameters);
}

export function taskUrl(id, parameters) {
  return viewUrl(`tasks/${id}`, parameters);
}

export function navigate(url) {
  location.hash = url;
}

// Goes to an address without adding an entry to the history.
export function replaceAddress(url) {
  location.replace(url);
}

// Parses the current address into the first part of its path, the rest of the path, and its query.
export function currentAddress() {
  const parts = location.hash.match(FRAGMENT).groups;
  const query = {};
  for (const [name, value] of new URLSearchParams(parts.query)) {
    query[name] = normalizeParameter(name, value);
  }
  return { section: parts.section, name: decodeIfValid(parts.name), query };
}

// Corrects a value in an address that the user typed. A state may be given by its label, and the
// "+" of a time zone may be unescaped.
function normalizeParameter(name, value) {
  if (name === "state") {
    const state = Object.keys(STATE_LABELS).find((state) => STATE_LABELS[state] === value);
    return state ?? value;
  }
  if (name === "since" || name === "until") return value.replace(OFFSET_AFTER_SPACE, "$1+$2");
  return value;
}

function decodeIfValid(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
