// Requests to this node. Other sites cannot make them: they cannot set the header.

import { queryOf } from "./address.js";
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
  if (answer.ok) return answer.json();
  // A proxy answers in its own format.
  const problem = await answer.json().catch(() => null);
  if (!problem && answer.status >= 500) throw new Error("This node is not responding.");
  throw new Refused(answer.status, problem ?? { detail: `The request was refused with status ${answer.status}` });
}

export const look = (view, asked) => send(`view/${view}?${queryOf(asked)}`, "GET");

// One bounded page of a search or a count.
export const scan = (name, asked) => send(`scan/${name}?${queryOf(asked)}`, "GET").catch(unanswered("This node is not responding."));

export const act = (name, asked) => send(`act/${name}`, "POST", asked).catch(unanswered("This node did not answer. The last request may have been carried out."));

const unanswered = (text) => (error) => { throw error instanceof Refused ? error : new Error(text); };

export const logIn = (key) => send("session", "POST", { key });
export const logOut = () => send("session", "DELETE");
