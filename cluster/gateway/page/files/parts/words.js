// Formats numbers, durations, times, states and users' texts for display.

import { escapeCharacters, h, own } from "./dom.js";

const NO_DECIMALS = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ONE_DECIMAL = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const TWO_DECIMALS = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });
const NUMBER_WORDS = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
// The name of each unit, and its length in seconds.
const DURATION_UNITS = [
  ["d", 86_400],
  ["h", 3_600],
  ["min", 60],
  ["s", 1],
];
const DAY_MS = 86_400_000;

const TIME_WITH_SECONDS = timeFormat({ second: "2-digit" });
const TIME_WITH_DAY = timeFormat({ day: "numeric", month: "short" });
const TIME_WITH_DAY_AND_SECONDS = timeFormat({ day: "numeric", month: "short", second: "2-digit" });
const TIME_WITH_YEAR = timeFormat({ day: "numeric", month: "short", year: "numeric" });

const PYTHON_STRING = /'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"/g;
const COLOUR_CODE = /\x1b\[[0-9;]*m/g;
// Control characters except tabs and newlines, and the marks that `own` adds.
const UNPRINTABLE = /[\0-\x08\x0b-\x1f\x7f-\x9f\ufdd0\ufdd1]/g;

// The label of each state of a task. No task has the state "suspended": filters use it for the
// scheduled tasks that are waiting workflows.
export const STATE_LABELS = {
  ready: "waiting",
  scheduled: "scheduled",
  suspended: "suspended",
  leased: "running",
  retrying: "retrying",
  dead: "dead",
  completed: "completed",
  cancelled: "cancelled",
  expired: "expired",
};
export const ENDED_STATES = ["completed", "dead", "cancelled", "expired"];

// The CSS class for each state of a step.
const STEP_CLASSES = {
  completed: "completed",
  read: "completed",
  answered: "completed",
  leased: "running",
  ready: "running",
  waiting: "running",
  suspended: "running",
  running: "running",
  retrying: "retrying",
  "timed out": "retrying",
  unread: "retrying",
  "not answered": "retrying",
  failed: "dead",
  dead: "dead",
  expired: "dead",
  refused: "dead",
  "too large": "dead",
  "not started": "planned",
};

// The label of each value of the filter `waits_for`, except signals.
const WAIT_LABELS = {
  child: "children",
  sleep: "the end of a sleep",
  answer: "an answer",
  other: "something else",
};

export function capitalize(text) {
  return text.slice(0, 1).toUpperCase() + text.slice(1);
}

// Joins words as in "a, b or c".
export function joinWords(words, conjunction) {
  if (words.length <= 1) return words[0];
  return `${words.slice(0, -1).join(", ")} ${conjunction} ${words.at(-1)}`;
}

// Joins the parts that are not empty, false or null.
export function joinPresent(parts, separator) {
  return parts.filter(Boolean).join(separator);
}

// Returns the form of a word that agrees with a count.
export function pluralize(count, singular, plural = `${singular}s`) {
  return count === 1 ? singular : plural;
}

export function formatCount(count) {
  return NO_DECIMALS.format(count);
}

// Formats a count with its noun: "1 step", "12 steps".
export function countInDigits(count, noun) {
  return `${formatCount(count)} ${pluralize(count, noun)}`;
}

// Formats a count with its noun, and spells out small numbers: "one queue", "12 queues".
export function countInWords(count, singular, plural) {
  const number = NUMBER_WORDS[count] ?? formatCount(count);
  return `${number} ${pluralize(count, singular, plural)}`;
}

// Formats a count that may be incomplete: "12", or "at least 12".
export function atLeast(count, isComplete) {
  return isComplete ? formatCount(count) : `at least ${formatCount(count)}`;
}

// Draws text in a muted colour.
export function muted(...content) {
  return h("span", { class: "soft" }, content);
}

// Draws the dash that stands for zero or an unknown value in a table.
export function dash() {
  return muted("–");
}

export function countOrDash(count) {
  return count ? formatCount(count) : dash();
}

// Formats a number that a task reported as its progress.
export function formatAmount(amount) {
  const format = Number.isInteger(amount) ? NO_DECIMALS : TWO_DECIMALS;
  return format.format(amount);
}

export function formatRate(rate) {
  const format = rate > 0 && rate < 10 ? ONE_DECIMAL : NO_DECIMALS;
  return format.format(rate);
}

export function formatSize(bytes) {
  let amount = bytes;
  let unitIndex = 0;
  while (amount >= 1024 && unitIndex < SIZE_UNITS.length - 1) {
    amount /= 1024;
    unitIndex += 1;
  }
  const format = amount < 10 && unitIndex > 0 ? ONE_DECIMAL : NO_DECIMALS;
  return `${format.format(amount)} ${SIZE_UNITS[unitIndex]}`;
}

// Formats a duration in at most two adjacent units: "250 ms", "2.5 s", "2 min 5 s", "4 d 2 h".
export function formatDuration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  // Anything longer would be rounded to "60 s".
  if (ms < 59_950) return `${ONE_DECIMAL.format(ms / 1000)} s`;
  let remainingSecs = Math.round(ms / 1000);
  const parts = [];
  for (const [unit, unitSecs] of DURATION_UNITS) {
    const amount = Math.floor(remainingSecs / unitSecs);
    remainingSecs -= amount * unitSecs;
    if (amount) parts.push(`${amount} ${unit}`);
    else if (parts.length > 0) break;
  }
  return parts.slice(0, 2).join(" ");
}

// Formats a duration as a whole number of its largest unit, for tables.
export function formatBriefDuration(ms) {
  const [amount, unit] = formatDuration(ms).split(" ");
  return `${Math.floor(amount)}\u00a0${unit}`;
}

// Returns the relative width of a bar for a duration. The scale is logarithmic, so that a run of
// one second is still visible beside a run of a day.
export function barWidth(ms) {
  const width = Math.round(10 * Math.log10(10 + Math.max(0, ms))) - 9;
  return Math.max(1, width);
}

// Draws a time in the user's time zone. It has a date unless it is on the same day as the cluster's
// time `now`.
export function timeElement(ms, now) {
  if (!ms) return "–";
  return drawTime(ms, isSameDay(ms, now) ? TIME_WITH_SECONDS : formatWithDate(ms, now));
}

// Draws times that follow each other. The first time of each day has a date.
export function timeSeries(times, now) {
  return times.map((ms, index) => {
    const continuesDay = index > 0 && isSameDay(ms, times[index - 1]);
    return drawTime(ms, continuesDay ? TIME_WITH_SECONDS : formatWithDate(ms, now));
  });
}

function drawTime(ms, format) {
  const date = new Date(ms);
  return h("time", { datetime: date.toISOString(), title: date.toString() }, format.format(date));
}

// Returns the format for a time with its date. The further it is from `now`, the coarser it is.
function formatWithDate(ms, now) {
  const distanceDays = Math.abs(now - ms) / DAY_MS;
  if (distanceDays < 0.5) return TIME_WITH_DAY_AND_SECONDS;
  return distanceDays < 180 ? TIME_WITH_DAY : TIME_WITH_YEAR;
}

function isSameDay(firstMs, secondMs) {
  return new Date(firstMs).toDateString() === new Date(secondMs).toDateString();
}

export function formatDate(time) {
  return new Date(time).toLocaleString("en-GB", { timeZoneName: "short" });
}

// Formats the time since `ms`: "5 min ago".
export function formatAge(ms, now) {
  if (!ms) return "–";
  return `${formatBriefDuration(Math.max(0, now - ms))} ago`;
}

// Returns the name of the user's time zone, such as "CET".
export function timeZoneName() {
  const parts = TIME_WITH_SECONDS.formatToParts();
  return parts.find((part) => part.type === "timeZoneName").value;
}

function timeFormat(extraParts) {
  return new Intl.DateTimeFormat("en-GB", {
    ...extraParts,
    hour: "2-digit",
    minute: "2-digit",
    timeZoneName: "short",
  });
}

// Returns the label of the state of a task or a step.
export function stateLabel(state) {
  return STATE_LABELS[state] ?? state;
}

// Draws the state of a task as a coloured label.
export function statePill(task) {
  const state = task.suspended ? "suspended" : task.state;
  return h("span", { class: `pill ${state}` }, stateLabel(state));
}

// Returns a task's reason as it continues the label of its state, which it must not repeat:
// "cancelled while running" becomes "while running".
export function reasonAfterState({ state, reason }) {
  const isOwnReason = state === "cancelled" || state === "expired";
  return isOwnReason ? reason.replace(new RegExp(`^${state}\\b:? ?`), "") : reason;
}

// Returns the CSS class that colours the state of a step.
export function stepClass(state) {
  return STEP_CLASSES[state] ?? "other";
}

// Replaces the states in a text such as "3 leased, 2 ready" with their labels.
export function labelStates(text) {
  return text.replace(/leased|ready/g, stateLabel);
}

// Cuts the middle out of a user's text if it is too long. Returns a string, for use in a sentence.
export function shortText(text, lengthMax) {
  const characters = [...text];
  if (characters.length <= lengthMax) return own(text);
  const endLength = Math.floor(lengthMax / 3);
  const start = characters.slice(0, lengthMax - endLength - 1).join("");
  const end = characters.slice(-endLength).join("");
  return own(`${start}…${end}`);
}

// Draws a user's text. If it is too long, it is cut, and the whole text becomes the tooltip.
export function shorten(text, lengthMax = 60) {
  const shown = shortText(text, lengthMax);
  if (shown === own(text)) return shown;
  return h("span", { class: "cut", title: own(text) }, shown);
}

export function taskName(task) {
  return task.name ? own(task.name) : task.id;
}

export function shortTaskName(task) {
  return shorten(task.name || task.id);
}

// Formats the cause of a failure group as one line. The message "* (PLACE)" stands for any message
// that is raised at that place.
export function formatCause({ error, message }) {
  if (message?.startsWith("* (")) {
    const place = message.slice("* ".length);
    return own(`${error || "any error"} ${place}`);
  }
  return own(joinPresent([error, message], ": ") || "no error text");
}

// Formats a value of the filter `waits_for`.
export function formatWait(wait) {
  const signalName = wait.replace(/^signal:/, "");
  return WAIT_LABELS[wait] ?? `the signal “${own(signalName)}”`;
}

// Marks each string in Python's text for arguments, so that its direction cannot reorder them.
export function formatArguments(text) {
  return text.replace(PYTHON_STRING, own);
}

// Prepares a program's output. It removes colour codes, and escapes other control characters.
export function formatOutput(text) {
  const cleaned = text.replace(/\r+\n?/g, "\n").replace(COLOUR_CODE, "");
  return escapeCharacters(cleaned, UNPRINTABLE);
}
