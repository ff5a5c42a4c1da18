// Sends requests to the node that served the page.
//
// Every request has the header `Taskq-Page`. Other sites cannot set it, so they cannot forge one.

import { queryString } from "./address.js";
import { capitalize } from "./words.js";

// Both are longer than the node itself waits for the cluster.
const VIEW_TIMEOUT_MS = 12_000;
const ACTION_TIMEOUT_MS = 40_000;

const NOT_RESPONDING = "This node is not responding.";
const NO_LEADER = "This node reaches no leader, so this request was not carried out.";

// An error response. `status` is its HTTP status.
class Refused extends Error {
  constructor(status, problem) {
    super(asSentence(problem.detail ?? "The node refused the request"));
    this.status = status;
    this.code = problem.type ?? "";
    this.isInconclusive = problem.unknown === true || status === 500;
  }
}

// An action was sent, but has got no answer. It may have been carried out, or may still be.
export class OutcomeUnknown extends Error {}

function asSentence(text) {
  const hasFullStop = /[.!?]$/.test(text);
  return capitalize(hasFullStop ? text : `${text}.`);
}

export function fetchView(name, parameters) {
  return send("GET", `view/${name}?${queryString(parameters)}`);
}

// Fetches one bounded page of a search or a count.
export async function fetchScanPage(name, parameters) {
  try {
    return await send("GET", `scan/${name}?${queryString(parameters)}`);
  } catch (error) {
    throw error instanceof Refused ? error : new Error(NOT_RESPONDING);
  }
}

export async function sendAction(name, body) {
  try {
    return await send("POST", `act/${name}`, body);
  } catch (error) {
    if (!(error instanceof Refused)) throw new OutcomeUnknown("This node did not answer.");
    if (error.isInconclusive) throw new OutcomeUnknown("The cluster did not answer.");
    if (error.code === "NO_LEADER") error.message = NO_LEADER;
    throw error;
  }
}

// Returns a random key for an action, so that it can safely be sent again if the response is lost.
export function newIdempotencyKey() {
  const numbers = [...crypto.getRandomValues(new Uint32Array(4))];
  return numbers.map((number) => number.toString(16)).join("");
}

export function logIn(key) {
  return send("POST", "session", { key });
}

export function logOut() {
  return send("DELETE", "session");
}

// Yields the server-sent events that follow the id `after`, in lists of {event, id, data}.
// It does not use EventSource, which cannot set a header.
export async function* streamEvents(path, after, signal) {
  const response = await fetch(`page/${path}?${queryString({ after })}`, {
    headers: { "Taskq-Page": location.origin },
    cache: "no-store",
    signal,
  });
  if (!response.ok) throw await errorOf(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let incompleteEvent = "";
  while (true) {
    const chunk = await reader.read();
    if (chunk.done) return;
    const events = (incompleteEvent + chunk.value).split("\n\n");
    incompleteEvent = events.pop();
    yield events.map(parseEvent);
  }
}

function parseEvent(text) {
  const fields = text.split("\n").map((line) => line.split(/: (.*)/s));
  const { event, id, data } = Object.fromEntries(fields);
  return { event, id, data: data && JSON.parse(data) };
}

// Sends a request, and returns the JSON of its response.
async function send(method, path, body) {
  const headers = { "Taskq-Page": location.origin };
  if (body) headers["Content-Type"] = "application/json";
  const timeoutMs = method === "GET" ? VIEW_TIMEOUT_MS : ACTION_TIMEOUT_MS;
  const response = await fetch(`page/${path}`, {
    method,
    headers,
    body: body && JSON.stringify(body),
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  });
  if (!response.ok) throw await errorOf(response);
  return response.json();
}

// Returns the error for a failed response. If its body is not JSON, it came from a proxy.
async function errorOf(response) {
  const { status } = response;
  const problem = await response.json().catch(() => null);
  if (!problem && status >= 500) return new Error(NOT_RESPONDING);
  return new Refused(
    status,
    problem ?? { detail: `The request was refused with status ${status}` },
  );
}
