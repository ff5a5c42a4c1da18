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
  return answer.ok ? answer.json() : refuse(answer);
}

async function refuse(answer) {
  // A proxy answers in its own format.
  const problem = await answer.json().catch(() => null);
  if (!problem && answer.status >= 500) throw new Error("This node is not responding.");
  throw new Refused(answer.status, problem ?? { detail: `The request was refused with status ${answer.status}` });
}

// Server-sent events after the id `after`, as lists of {event, id, data}. An EventSource cannot set the header.
export async function* listen(path, after, signal) {
  const answer = await fetch(`page/${path}?${queryOf({ after })}`, { headers: { "Taskq-Page": location.origin }, cache: "no-store", signal });
  if (!answer.ok) await refuse(answer);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", read; !(read = await reader.read()).done;) {
    const events = (rest + read.value).split("\n\n");
    rest = events.pop();
    yield events.map(eventOf);
  }
}

function eventOf(text) {
  const { event, id, data } = Object.fromEntries(text.split("\n").map((line) => line.split(/: (.*)/s)));
  return { event, id, data: data && JSON.parse(data) };
}

export const look = (view, asked) => send(`view/${view}?${queryOf(asked)}`, "GET");

// One bounded page of a search or a count.
export const scan = (name, asked) => send(`scan/${name}?${queryOf(asked)}`, "GET").catch(unanswered("This node is not responding."));

export const act = (name, asked) => send(`act/${name}`, "POST", asked).catch(unanswered("This node did not answer. The last request may have been carried out."));

const unanswered = (text) => (error) => { throw error instanceof Refused ? error : new Error(text); };

// One key for a question: if its answer is lost, the action can be sent again.
export const newKey = () => [...crypto.getRandomValues(new Uint32Array(4))].map((one) => one.toString(16)).join("");

export const logIn = (key) => send("session", "POST", { key });
export const logOut = () => send("session", "DELETE");
