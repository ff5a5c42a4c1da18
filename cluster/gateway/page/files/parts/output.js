// The progress and the output of a task, as they arrive.

import { listen } from "./ask.js";
import { h, own } from "./dom.js";
import { note } from "./pieces.js";
import { amount, ENDED, printed } from "./words.js";

// Text is kept in blocks, so that the browser lays out only the last one anew. A block ends with the first
// line after BLOCK_LENGTH characters, or in the middle of a line that is much longer.
const BLOCK_LENGTH = 4_000, BLOCK_LENGTH_MAX = 32_000;
// Characters that are shown at first, and that are kept.
const TAIL_LENGTH = 50_000, KEPT_LENGTH = 2_000_000, KEPT_COUNT = 3_000;
const DRAW_MS = 100;
// The node sends a comment every 15 s.
const SILENT_MS = 45_000;

export class Output {
  blocks = []; // {key, step, text} or {key, step, notice}; those of one step stand together
  progress = null;
  isCut = false;
  isWhole = false;
  #keys = 0; #cursor = ""; #arrived = []; #timer = 0;
  #connection = null; #heardAt = 0; #readAttempt = null;

  // Called after each look at the task, so a broken connection is opened again then.
  follow(page) {
    const { task } = page.data;
    // A browser has six connections to a host, for all its tabs.
    if (document.hidden || Date.now() - this.#heardAt > SILENT_MS) this.close();
    if (this.#connection) return;
    this.progress = task.progress === null ? null : { done: task.progress, of: task.progress_of };
    const isRead = ENDED.includes(task.state) && this.#readAttempt === task.attempt;
    if (!isRead && !document.hidden && page.canSearch() && (task.has_output || task.state === "leased")) this.#connect(page, task);
  }

  close() {
    this.#connection?.abort();
    this.#connection = null;
  }

  async #connect(page, task) {
    const connection = this.#connection = new AbortController();
    this.#heardAt = Date.now();
    try {
      for await (const events of listen(`output/${task.id}`, this.#cursor, connection.signal)) {
        this.#heardAt = Date.now();
        for (const one of events) {
          if (one.event === "end") this.#readAttempt = task.attempt;
          else if (one.id) this.#cursor = one.id;
          if (one.event) this.#arrived.push(one);
        }
        if (this.#arrived.length) this.#timer ||= setTimeout(() => this.#show(page), DRAW_MS);
      }
    } catch (error) {
      // A new task has this id now. The view itself reports all other errors.
      if (error.status === 409) [this.#cursor, this.blocks] = ["", []];
    }
    if (this.#connection === connection) this.#connection = null;
  }

  #show(page) {
    this.#timer = 0;
    for (const { event, data } of this.#arrived.splice(0)) {
      if (event === "piece" && data.encrypted) this.#notice(data.step, "This output is encrypted. Only programs with the app's keys can read it.");
      else if (event === "piece") this.#write(data.step, data.text);
      else if (event === "again") this.#again(data.step);
      else if (event === "gap") this.#notice(this.blocks.at(-1)?.step ?? null, this.blocks.length ? "Some output is missing here." : "Earlier output is no longer kept.");
      else if (event === "progress") this.progress = data.done || data.of !== null ? data : null;
    }
    const kept = tail(this.blocks, KEPT_LENGTH).slice(-KEPT_COUNT);
    this.isCut ||= kept.length < this.blocks.length;
    this.blocks = kept;
    // Keep the end visible, unless the user has scrolled up.
    const before = document.getElementById("output");
    const follows = !before || before.scrollHeight - before.scrollTop - before.clientHeight < 30;
    if (!follows) this.firstShown ??= before.firstChild?.taskq.key;
    else this.firstShown = null;
    page.draw();
    const after = document.getElementById("output");
    if (follows && after) after.scrollTop = after.scrollHeight;
  }

  #last(step) {
    return this.blocks.findLastIndex((one) => one.step === step);
  }

  #add(step, content) {
    const block = { key: ++this.#keys, step, text: "", ...content };
    this.blocks.splice(this.#last(step) + 1 || this.blocks.length, 0, block);
    return block;
  }

  #write(step, text) {
    while (text) {
      let block = this.blocks[this.#last(step)];
      if (!block || block.notice || block.isFull) block = this.#add(step);
      const lineEnd = text.indexOf("\n", BLOCK_LENGTH - block.text.length) + 1;
      let end = Math.min(lineEnd || Infinity, BLOCK_LENGTH_MAX - block.text.length);
      if (text.codePointAt(end - 1) > 0xffff) end += 1;
      Object.assign(block, { text: block.text + text.slice(0, end), isFull: end <= text.length, drawn: null });
      text = text.slice(end);
    }
  }

  #notice(step, notice) {
    if (this.blocks[this.#last(step)]?.notice !== notice) this.#add(step, { notice });
  }

  #again(step) {
    this.blocks = this.blocks.filter((one) => one.step !== step);
    this.#notice(step, `The ${step === null ? "task" : "step"} ran again. What it had written before is discarded.`);
  }
}

// The last blocks, with at least `length` characters.
function tail(blocks, length) {
  let from = blocks.length;
  while (from > 0 && length > 0) length -= blocks[--from].text.length;
  return blocks.slice(from);
}

function bar({ done, of }, state) {
  // It is rounded down, but 100 * 0.29 is just below 29.
  const share = of ? `${Math.floor(100 * Math.min(1, done / of) + 1e-9)} %` : "";
  return h("div", { key: "bar", class: `meter ${state}` },
    of > 0 && h("progress", { "aria-label": "Progress", max: of, value: Math.min(done, of) }),
    share && h("b", {}, share),
    h("span", { class: "soft" }, of === null ? `${amount(done)} done` : `${amount(done)} of ${amount(of)}`));
}

function drawn(block, index, blocks) {
  block.drawn ??= block.notice ? h("p", { key: block.key }, block.notice) : h("div", { key: block.key }, printed(block.text));
  const isFirst = block.step !== null && block.step !== blocks[index - 1]?.step;
  return [isFirst && h("h3", { key: -block.key }, own(block.step)), block.drawn];
}

export function outputSection(page, task) {
  const output = page.local;
  const { blocks, progress } = output;
  if (!blocks.length && !progress) return null;
  // Keep the text that the user is reading when more output arrives.
  const held = blocks.findIndex((one) => one.key === Math.abs(output.firstShown));
  const shown = output.isWhole ? blocks : held >= 0 ? blocks.slice(held) : tail(blocks, TAIL_LENGTH);
  const showAll = () => {
    output.isWhole = true;
    page.draw();
    document.getElementById("output").focus();
  };
  return h("section", { key: "output" },
    h("h2", {}, blocks.length ? "Output" : "Progress", shown.length < blocks.length && [
      h("span", {}, "only the end"), h("span", { class: "acts" }, h("button", { type: "button", onclick: showAll }, "Show all"))]),
    progress && bar(progress, task.state),
    blocks.length > 0 && h("div", { key: "text", id: "output", class: "output", role: "group", "aria-label": "Output", tabindex: 0 }, shown.map(drawn)),
    output.isCut && note("The page keeps only the latest output."));
}
