// Figures, durations and moments as people read them.

import { h } from "./dom.js";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const fine = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const year = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });
const NUMBERS = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];

export const count = (value) => whole.format(value);

// "one queue", "12 queues"; `plural` where it is not made by an s.
export function counted(value, noun, plural = `${noun}s`) {
  return `${NUMBERS[value] ?? count(value)} ${value === 1 ? noun : plural}`;
}

export const rate = (value) => (value > 0 && value < 10 ? fine.format(value) : whole.format(value));

export function size(bytes) {
  let unit = 0;
  while (bytes >= 1024 && unit < 4) [bytes, unit] = [bytes / 1024, unit + 1];
  return `${bytes < 10 && unit ? fine.format(bytes) : whole.format(bytes)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

// "0.25 s", "2 min 5 s", "4 d 2 h"
export function duration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 59_950) return `${fine.format(ms / 1000)} s`;
  let rest = Math.round(ms / 1000);
  const parts = [];
  for (const [secs, unit] of [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]]) {
    const found = Math.floor(rest / secs);
    rest -= found * secs;
    if (found) parts.push(`${found} ${unit}`);
    else if (parts.length) break;
  }
  return parts.slice(0, 2).join(" ");
}

// The larger unit alone, for tables.
export const brief = (ms) => duration(ms).split(" ").slice(0, 2).join(" ");

// A moment in the reader's time zone; `now` as the cluster has it.
export function moment(ms, now) {
  if (!ms) return "–";
  const date = new Date(ms);
  const days = Math.abs(now - ms) / 86_400_000;
  const text = (days < 0.5 ? clock : days < 180 ? day : year).format(date);
  return h("time", { datetime: date.toISOString(), title: date.toString() }, text);
}

export const ago = (ms, now) => (ms ? `${duration(Math.max(0, now - ms))} ago` : "–");

export const upper = (text) => text.slice(0, 1).toUpperCase() + text.slice(1);
