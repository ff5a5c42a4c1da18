// Requests to this node. Other sites cannot make them: they cannot set the header.

import { upper } from "./words.js";

export class Refused extends Error {
  constructor(status, problem) {
    super(sentence(problem.detail ?? "The node refused the request"));
    this.status = status;
    this.code = problem.type ?? "";
  }
}

const sentence = (text) => `${upper(text)}${/[.!?]$/.test(text) ? "" : "."}`;

// Longer than the node itself waits for the cluster.
const VIEW_TIMEOUT_MS = 12_000;
const ACTION_TIMEOUT_MS = 40_000;

async function send(path, method, body) {
  const answer = await fetch(`page/${path}`, {
    method,
    headers: { "Taskq-Page": location.origin, ...(body ? { "Content-Type": "application/json" } : {}) },
    body: body && JSON.stringify(body),
    cache: "no-store",
    signal: AbortSignal.timeout(method === "GET" ? VIEW_TIMEOUT_MS : ACTION_TIMEOUT_MS),
  });
  const found = await answer.json();
  if (!answer.ok) throw new Refused(answer.status, found);
  return found;
}

export function look(view, asked) {
  const query = new URLSearchParams(Object.entries(asked).filter(([, value]) => value));
  return send(`view/${view}?${query}`, "GET");
}

export const act = (name, asked) => send(`act/${name}`, "POST", asked);
export const logIn = (key) => send("session", "POST", { key });
export const logOut = () => send("session", "DELETE");
