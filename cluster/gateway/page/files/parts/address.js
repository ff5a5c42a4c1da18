// Addresses of views. All of them are fragments, so the page works under any path.

import { STATES } from "./words.js";

// An empty `error` or `message` is a condition: failure groups may have one.
const given = ([name, value]) => Boolean(value) || (value === "" && (name === "error" || name === "message"));

export const queryOf = (asked) => new URLSearchParams(Object.entries(asked).filter(given)).toString();

// "#/queues?find=mail"
export function at(path, asked = {}) {
  const query = queryOf(asked);
  return `#/${path}${query ? `?${query}` : ""}`;
}

export const queueAt = (name, asked) => at(`queues/${encodeURIComponent(name)}`, asked);
export const taskAt = (id) => `#/tasks/${id}`;
export const go = (address) => { location.hash = address; };

// The first part of the current address, the rest of its path, and its query.
export function current() {
  const [, first, rest, query] = location.hash.match(/^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/);
  return [first, decoded(rest), Object.fromEntries([...new URLSearchParams(query)].map(meant))];
}

// An address may be typed: with a state as the page shows it, or a zone whose + is read as a space.
function meant([name, value]) {
  if (name === "state") return [name, Object.keys(STATES).find((state) => STATES[state] === value) ?? value];
  return [name, ["since", "until"].includes(name) ? value.replace(/(:[\d.]+) (\d\d(:?\d\d)?)$/, "$1+$2") : value];
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
