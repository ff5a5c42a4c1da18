// A search or a count that goes on page by page. It reports its progress and can be stopped.

import { scan } from "./ask.js";
import { h } from "./dom.js";
import { note, progress } from "./pieces.js";
import { count, counted, upper } from "./words.js";

export const ROW_COUNT = 50;

export class Scan {
  tasks = [];
  count = 0; // of a count
  seen = 0;
  total = null; // about how many it has to examine
  partly = 0;
  steps = 0;
  now = 0;
  error = null;
  running = false;
  complete = false;
  #round = 0;

  // `name` is "tasks" or "count". `changed` is called whenever there is something new to draw.
  constructor(name, { after = null, ...filter }, changed) {
    Object.assign(this, { name, filter, after, changed, wanted: ROW_COUNT });
  }

  get full() {
    return this.tasks.length >= this.wanted;
  }

  // Reads pages until it has the rows that are wanted, or has read `steps` of them.
  async run(steps = Infinity) {
    const mine = ++this.#round;
    Object.assign(this, { running: true, error: null });
    try {
      for (let step = 0; step < steps && !this.complete && !this.full; step++) {
        const limit = this.name === "tasks" && this.wanted - this.tasks.length;
        const found = await scan(this.name, { ...this.filter, after: this.after, limit });
        if (mine !== this.#round) return;
        this.#add(found);
        this.changed();
      }
    } catch (error) {
      if (mine !== this.#round) return;
      this.error = error;
    }
    this.running = false;
    this.changed();
  }

  #add({ tasks = [], count: matched = 0, seen, total, partly, after, now }) {
    this.tasks.push(...tasks);
    this.count += matched;
    this.seen += seen;
    this.partly += partly;
    this.steps += 1;
    this.total ??= total;
    this.now ||= now;
    this.after = after;
    this.complete = !after;
  }

  stop() {
    this.#round += 1;
    this.running = false;
  }
}

export const examined = ({ seen, total }) => `${count(seen)}${total > seen ? ` of about ${count(total)}` : ""} ${seen === 1 && !(total > 1) ? "task" : "tasks"} examined`;

// How far a search is, with the button that stops or continues it.
export function scanStatus(one) {
  const partly = one.partly > 0 && note(`${upper(counted(one.partly, "task"))} had arguments too large to search in full, and may also match.`);
  if (one.complete || one.full) return partly;
  const toggle = () => {
    if (one.running) one.stop();
    else one.run();
    one.changed();
  };
  const text = one.error?.message ?? `${one.running ? "Searching" : "Not finished"}: ${examined(one)}.`;
  return [h("div", { key: "scanning", class: "scanning" },
    h("span", { class: one.error ? "err" : "soft", role: one.error && "alert" }, text),
    !one.error && progress(one.seen, one.total ?? (one.running ? null : 2 * one.seen + 1)),
    h("button", { key: "toggle", type: "button", onclick: toggle }, one.running ? "Stop" : one.error ? "Try again" : "Continue")), partly];
}
