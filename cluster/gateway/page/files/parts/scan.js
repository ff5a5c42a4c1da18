// Runs a search or a count page by page. It reports its progress, and the user can stop it.

import { fetchScanPage } from "./ask.js";
import { h } from "./dom.js";
import { button, note, progressBar } from "./pieces.js";
import { capitalize, countInWords, formatCount, timeElement } from "./words.js";

// A search pauses when it has found this many tasks.
const ROW_COUNT = 50;

export class Scan {
  tasks = []; // the tasks that a search has found
  matchCount = 0; // the result of a count so far
  examinedCount = 0;
  estimatedTotal = null; // about how many tasks it has to examine
  partlySearchedCount = 0; // tasks whose arguments were too large to search in full
  pageCount = 0;
  startedAt = 0; // the cluster's time at the first page
  error = null;
  isRunning = false;
  isComplete = false;
  // Identifies the latest call of `run`. The responses to earlier calls are ignored.
  #runNumber = 0;

  // `kind` is "tasks" or "count". `onChange` is called whenever there is something new to draw.
  constructor(kind, { after = null, ...filter }, onChange) {
    this.kind = kind;
    this.filter = filter;
    this.cursor = after;
    this.onChange = onChange;
  }

  get isFull() {
    return this.tasks.length >= ROW_COUNT;
  }

  // Whether there is nothing more to read for this page of the list.
  get isFinished() {
    return this.isComplete || this.isFull;
  }

  // Reads pages until the scan is finished, but at most `pageCountMax` of them.
  async run(pageCountMax = Infinity) {
    this.#runNumber += 1;
    const runNumber = this.#runNumber;
    this.isRunning = true;
    this.error = null;
    try {
      for (let index = 0; index < pageCountMax && !this.isFinished; index++) {
        const response = await this.#fetchNextPage();
        if (runNumber !== this.#runNumber) return;
        this.#addPage(response);
        this.onChange();
      }
    } catch (error) {
      if (runNumber !== this.#runNumber) return;
      this.error = error;
    }
    this.isRunning = false;
    this.onChange();
  }

  stop() {
    this.#runNumber += 1;
    this.isRunning = false;
  }

  // Stops the scan if it is running, and otherwise continues it.
  toggle() {
    if (this.isRunning) this.stop();
    else this.run();
    this.onChange();
  }

  #fetchNextPage() {
    const limit = this.kind === "tasks" ? ROW_COUNT - this.tasks.length : null;
    return fetchScanPage(this.kind, { ...this.filter, after: this.cursor, limit });
  }

  #addPage({ tasks = [], count = 0, seen, total, partly, after, now }) {
    this.tasks.push(...tasks);
    this.matchCount += count;
    this.examinedCount += seen;
    this.partlySearchedCount += partly;
    this.pageCount += 1;
    this.estimatedTotal ??= total;
    this.startedAt ||= now;
    this.cursor = after;
    this.isComplete = !after;
  }
}

// Formats the progress of a scan: "500 of about 2,000 tasks examined".
export function formatExamined(examinedCount, estimatedTotal) {
  const outOf = estimatedTotal > examinedCount ? ` of about ${formatCount(estimatedTotal)}` : "";
  const isSingleTask = examinedCount === 1 && !outOf;
  return `${formatCount(examinedCount)}${outOf} ${isSingleTask ? "task" : "tasks"} examined`;
}

// Draws the time of a search whose rows are not refreshed, with the button that repeats it.
export function scanTime(scan, now, onRefresh) {
  if (!scan.startedAt) return null;
  const time = h("span", {}, "As of ", timeElement(scan.startedAt, now));
  return [time, button({ key: "refresh", onclick: onRefresh }, "Refresh")];
}

// Draws the progress of a search, with the button that stops or continues it.
export function scanStatus(scan) {
  if (scan.isFinished) return partlySearchedNote(scan);
  const status = h(
    "div",
    { key: "scanning", class: "scanning" },
    scan.error
      ? h("span", { class: "err", role: "alert" }, scan.error.message)
      : scanProgress(scan),
    button({ key: "toggle", onclick: () => scan.toggle() }, toggleLabel(scan)),
  );
  return [status, partlySearchedNote(scan)];
}

function scanProgress({ isRunning, examinedCount, estimatedTotal }) {
  const activity = isRunning ? "Searching" : "Not finished";
  // A bar without a total is animated, so a stopped search shows a half-full bar instead.
  const fallbackTotal = isRunning ? null : 2 * examinedCount + 1;
  return [
    h("span", { class: "soft" }, `${activity}: ${formatExamined(examinedCount, estimatedTotal)}.`),
    progressBar(examinedCount, estimatedTotal ?? fallbackTotal),
  ];
}

function toggleLabel(scan) {
  if (scan.isRunning) return "Stop";
  return scan.error ? "Try again" : "Continue";
}

function partlySearchedNote({ partlySearchedCount }) {
  if (!partlySearchedCount) return null;
  const tasks = capitalize(countInWords(partlySearchedCount, "task"));
  return note(`${tasks} had arguments too large to search in full, and may also match.`);
}
