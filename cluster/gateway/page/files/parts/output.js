// Streams the progress and the output of a task, and draws them as they arrive.

import { streamEvents } from "./ask.js";
import { h, own } from "./dom.js";
import { button, note } from "./pieces.js";
import { ENDED_STATES, formatAmount, formatOutput, muted } from "./words.js";

// Text is kept in blocks, so that the browser has to lay out only the last one again. A block ends
// at the first line break after BLOCK_LENGTH characters, or else at BLOCK_LENGTH_MAX.
const BLOCK_LENGTH = 4_000;
const BLOCK_LENGTH_MAX = 32_000;
// The number of characters that are shown until the user asks for all.
const TAIL_LENGTH = 50_000;
// Older blocks are dropped beyond this many characters or blocks.
const KEPT_LENGTH = 2_000_000;
const KEPT_BLOCK_COUNT = 3_000;
// Events are collected for this long before they are drawn.
const DRAW_DELAY_MS = 100;
// A connection that is silent for this long is broken, because the node sends a comment every 15 s.
const SILENCE_MS_MAX = 45_000;
// The output scrolls by itself while the user is within this distance of its end.
const NEAR_END_PX = 30;

const ENCRYPTED_NOTICE = "This output is encrypted. Only programs with the app's keys can read it.";

export class Output {
  // Each block is {key, step, text}, and may have a `notice` instead of text. The blocks of a step
  // are adjacent. `step` is null for the output of the task itself.
  blocks = [];
  progress = null; // {done, of}
  hasDroppedBlocks = false;
  showsAll = false;
  // The key of the first element that is shown, while the user has scrolled up. Otherwise null.
  anchorKey = null;
  #lastKey = 0;
  #lastEventId = "";
  #pendingEvents = [];
  #drawTimer = 0;
  #connection = null; // an AbortController
  #lastHeardAt = 0;
  #fullyReadAttempt = null; // the attempt whose output has been read to its end

  // Opens or closes the stream as needed. It is called after each poll, and so reopens a broken
  // one.
  follow(page) {
    const { task } = page.data;
    const isBroken = Date.now() - this.#lastHeardAt > SILENCE_MS_MAX;
    // A hidden tab gives up its connection, because all tabs share six connections to a host.
    if (document.hidden || isBroken) this.close();
    if (this.#connection) return;
    this.progress = task.progress === null ? null : { done: task.progress, of: task.progress_of };
    const isFullyRead =
      ENDED_STATES.includes(task.state) && this.#fullyReadAttempt === task.attempt;
    if (isFullyRead || document.hidden) return;
    if (task.has_output || task.state === "leased") this.#stream(page, task);
  }

  close() {
    this.#connection?.abort();
    this.#connection = null;
  }

  async #stream(page, task) {
    const connection = new AbortController();
    this.#connection = connection;
    this.#lastHeardAt = Date.now();
    try {
      const batches = streamEvents(`output/${task.id}`, this.#lastEventId, connection.signal);
      for await (const events of batches) this.#receive(page, task, events);
    } catch (error) {
      // Status 409 means that a new task has this id now. The view's poll reports all other errors.
      if (error.status === 409) {
        this.#lastEventId = "";
        this.blocks = [];
      }
    }
    if (this.#connection === connection) this.#connection = null;
  }

  #receive(page, task, events) {
    this.#lastHeardAt = Date.now();
    for (const { event, id, data } of events) {
      if (event === "end") this.#fullyReadAttempt = task.attempt;
      else if (id) this.#lastEventId = id;
      if (event) this.#pendingEvents.push({ event, data });
    }
    if (this.#pendingEvents.length > 0 && !this.#drawTimer) {
      this.#drawTimer = setTimeout(() => this.#showPendingEvents(page), DRAW_DELAY_MS);
    }
  }

  #showPendingEvents(page) {
    this.#drawTimer = 0;
    for (const { event, data } of this.#pendingEvents.splice(0)) this.#apply(event, data);
    const keptBlocks = lastBlocks(this.blocks, KEPT_LENGTH).slice(-KEPT_BLOCK_COUNT);
    if (keptBlocks.length < this.blocks.length) this.hasDroppedBlocks = true;
    this.blocks = keptBlocks;
    this.#drawAndScroll(page);
  }

  // Draws the page, and keeps the end of the output visible unless the user has scrolled up.
  #drawAndScroll(page) {
    const oldElement = document.getElementById("output");
    if (oldElement && !isScrolledToEnd(oldElement)) {
      this.anchorKey ??= oldElement.firstChild?.taskq.key;
      page.draw();
      return;
    }
    this.anchorKey = null;
    page.draw();
    const element = document.getElementById("output");
    if (element) element.scrollTop = element.scrollHeight;
  }

  #apply(event, data) {
    switch (event) {
      case "piece":
        if (data.encrypted) this.#addNotice(data.step, ENCRYPTED_NOTICE);
        else this.#addText(data.step, data.text);
        break;
      case "again":
        this.#discardStep(data.step);
        break;
      case "gap":
        this.#addGapNotice();
        break;
      case "progress":
        this.progress = data.done || data.of !== null ? data : null;
        break;
    }
  }

  #addText(step, text) {
    let remainingText = text;
    while (remainingText) {
      let block = this.#lastBlockOf(step);
      if (!block || block.notice || block.isFull) block = this.#addBlock(step);
      const room = roomInBlock(block, remainingText);
      block.text += remainingText.slice(0, room);
      block.isFull = room <= remainingText.length;
      block.element = null;
      remainingText = remainingText.slice(room);
    }
  }

  // Adds a notice, unless the step's output already ends with it.
  #addNotice(step, notice) {
    if (this.#lastBlockOf(step)?.notice !== notice) this.#addBlock(step, { notice });
  }

  #addGapNotice() {
    const lastBlock = this.blocks.at(-1);
    if (lastBlock) this.#addNotice(lastBlock.step ?? null, "Some output is missing here.");
    else this.#addNotice(null, "Earlier output is no longer kept.");
  }

  #discardStep(step) {
    this.blocks = this.blocks.filter((block) => block.step !== step);
    const subject = step === null ? "task" : "step";
    this.#addNotice(step, `The ${subject} ran again. What it had written before is discarded.`);
  }

  // Inserts a block after the step's other blocks, or at the end if it has none.
  #addBlock(step, content) {
    this.#lastKey += 1;
    const newBlock = { key: this.#lastKey, step, text: "", ...content };
    const lastIndex = this.blocks.findLastIndex((block) => block.step === step);
    if (lastIndex === -1) this.blocks.push(newBlock);
    else this.blocks.splice(lastIndex + 1, 0, newBlock);
    return newBlock;
  }

  #lastBlockOf(step) {
    return this.blocks.findLast((block) => block.step === step);
  }
}

// Returns how many characters a block can take from the start of `text`. This may exceed its
// length.
function roomInBlock(block, text) {
  const lineBreakIndex = text.indexOf("\n", BLOCK_LENGTH - block.text.length);
  let room = BLOCK_LENGTH_MAX - block.text.length;
  if (lineBreakIndex !== -1) room = Math.min(room, lineBreakIndex + 1);
  const splitsSurrogatePair = text.codePointAt(room - 1) > 0xffff;
  return splitsSurrogatePair ? room + 1 : room;
}

// Returns the fewest blocks from the end that have at least `lengthMin` characters together.
function lastBlocks(blocks, lengthMin) {
  let start = blocks.length;
  let length = 0;
  while (start > 0 && length < lengthMin) {
    start -= 1;
    length += blocks[start].text.length;
  }
  return blocks.slice(start);
}

function isScrolledToEnd(element) {
  return element.scrollHeight - element.scrollTop - element.clientHeight < NEAR_END_PX;
}

// Draws the progress and the output in `page.local`, which is an `Output`.
export function outputSection(page, task) {
  const output = page.local;
  const hasText = output.blocks.length > 0;
  if (!hasText && !output.progress) return null;
  const blocks = shownBlocks(output);
  const isShortened = blocks.length < output.blocks.length;
  const text = h(
    "div",
    {
      key: "text",
      id: "output",
      class: "output",
      role: "group",
      "aria-label": "Output",
      tabindex: 0,
    },
    blocks.map((block, index) => blockElements(block, blocks[index - 1])),
  );
  return h(
    "section",
    { key: "output" },
    h("h2", {}, hasText ? "Output" : "Progress", isShortened && showAllControl(page, output)),
    output.progress && progressMeter(output.progress, task.state),
    hasText && text,
    output.hasDroppedBlocks && note("The page keeps only the latest output."),
  );
}

// Returns the blocks to draw. The text that the user is reading stays when more output arrives.
function shownBlocks({ blocks, showsAll, anchorKey }) {
  if (showsAll) return blocks;
  const anchorIndex = blocks.findIndex((block) => block.key === Math.abs(anchorKey));
  return anchorIndex === -1 ? lastBlocks(blocks, TAIL_LENGTH) : blocks.slice(anchorIndex);
}

function showAllControl(page, output) {
  const onclick = () => {
    output.showsAll = true;
    page.draw();
    document.getElementById("output").focus();
  };
  return [
    h("span", {}, "only the end"),
    h("span", { class: "acts" }, button({ onclick }, "Show all")),
  ];
}

function progressMeter({ done, of: total }, state) {
  const amount =
    total === null
      ? `${formatAmount(done)} done`
      : `${formatAmount(done)} of ${formatAmount(total)}`;
  return h(
    "div",
    { key: "bar", class: `meter ${state}` },
    total > 0 &&
      h("progress", { "aria-label": "Progress", max: total, value: Math.min(done, total) }),
    Boolean(total) && h("b", {}, formatPercentage(done, total)),
    muted(amount),
  );
}

// Formats a percentage, rounded down.
function formatPercentage(done, total) {
  // The small addend corrects floating-point errors: 100 * 0.29 is just below 29.
  return `${Math.floor(100 * Math.min(1, done / total) + 1e-9)} %`;
}

// Draws a block, with a heading if it is the first of its step. The heading has the negated key.
function blockElements(block, previousBlock) {
  const { key, step, notice, text } = block;
  block.element ??= notice ? h("p", { key }, notice) : h("div", { key }, formatOutput(text));
  const startsStep = step !== null && step !== previousBlock?.step;
  return [startsStep && h("h3", { key: -key }, own(step)), block.element];
}
