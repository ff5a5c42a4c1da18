// Draws a workflow as a graph: boxes in columns, with a line to each box from those that it
// follows.
//
// A *slot* is a position in a column. It holds either a box, or a line that passes through the
// column and would otherwise cross a box. Its fields are:
//   box           the box, if it holds one
//   column, y     its position, in columns and rows
//   sources       the slots in the previous column whose lines lead to it
//   continuation  the slot in the next column through which its line passes, or null

import { taskUrl } from "./address.js";
import { h, own } from "./dom.js";
import { formatCount, labelStates, stateLabel, stepClass } from "./words.js";

// The fraction of a column's width that is free on each side of its boxes; see steps.css.
const MARGIN = 0.09;

export function graphSection({ boxes, stage_count: stageCount, planned }) {
  if (boxes.length < 2) return null;
  const columns = arrangeInColumns(boxes);
  const height = Math.max(...columns.map((column) => column.length));
  assignRows(columns, height);
  const firstStage = formatCount(boxes[0].stage + 1);
  const lastStage = formatCount(boxes.at(-1).stage + 1);
  const subtitle = [
    planned ? "as planned" : "the steps so far",
    columns.length < stageCount &&
      `, stages ${firstStage} to ${lastStage} of ${formatCount(stageCount)}`,
  ];
  const lines = h(
    "svg",
    {
      viewBox: `0 0 ${columns.length} ${height}`,
      preserveAspectRatio: "none",
      "aria-hidden": "true",
    },
    h("path", { d: columns.flat().map(pathTo).join("") }),
  );
  const lists = columns.map((column) => columnList(column, boxes));
  return h(
    "section",
    { key: "graph" },
    h("h2", {}, "Graph", h("span", {}, subtitle)),
    h(
      "div",
      { class: "scrolls", tabindex: 0, role: "group", "aria-label": "Graph of the steps" },
      h("div", { class: "graph" }, lines, lists),
    ),
  );
}

// Returns a list of slots for each stage.
function arrangeInColumns(boxes) {
  const firstStage = boxes[0].stage;
  const columnCount = boxes.at(-1).stage - firstStage + 1;
  const columns = Array.from({ length: columnCount }, () => []);
  const boxSlots = boxes.map((box) => ({
    box,
    column: box.stage - firstStage,
    sources: [],
    continuation: null,
  }));
  for (const slot of boxSlots) {
    columns[slot.column].push(slot);
    slot.sources = slot.box.after.map((index) =>
      extendLine(columns, boxSlots[index], slot.column - 1),
    );
  }
  return columns;
}

// Extends the line from `slot` as far as the column `lastColumn`, and returns its slot there.
function extendLine(columns, slot, lastColumn) {
  if (slot.column === lastColumn) return slot;
  if (!slot.continuation) {
    const column = slot.column + 1;
    slot.continuation = { column, sources: [slot], continuation: null };
    columns[column].push(slot.continuation);
  }
  return extendLine(columns, slot.continuation, lastColumn);
}

// Sorts each column so that its slots are near their sources, and centres it vertically.
function assignRows(columns, height) {
  for (const column of columns) {
    column.sort((first, second) => meanSourceY(first) - meanSourceY(second));
    const top = (height - column.length) / 2;
    for (const [row, slot] of column.entries()) slot.y = top + row + 0.5;
  }
}

function meanSourceY({ sources }) {
  if (sources.length === 0) return 0;
  return sources.reduce((sum, source) => sum + source.y, 0) / sources.length;
}

// Returns the SVG path of the lines that lead to a slot, and through it if it has no box.
function pathTo({ box, column, sources, y }) {
  const curves = sources.map((source) => {
    const start = `${column - MARGIN} ${source.y}`;
    const end = `${column + MARGIN} ${y}`;
    return `M${start}C${column} ${source.y} ${column} ${y} ${end}`;
  });
  const passage = box ? "" : `H${column + 1 - MARGIN}`;
  return curves.join("") + passage;
}

function columnList(slots, boxes) {
  const items = slots.map((slot) => slotItem(slot, boxes));
  return h("ul", {}, items);
}

function slotItem({ box }, boxes) {
  if (!box) return h("li", { "aria-hidden": "true" });
  const name = own(box.name);
  const attempts = box.attempts > 1 ? `, ${formatCount(box.attempts)} attempts` : "";
  const status = box.count ? labelStates(box.text) : stateLabel(box.state) + attempts;
  const sourceNames = box.after.map((index) => own(boxes[index].name));
  const properties = {
    class: `node ${stepClass(box.state)}`,
    href: box.child && taskUrl(box.child),
    title: `${name}: ${status}`,
  };
  const content = [
    h("b", {}, name),
    h("small", {}, status),
    sourceNames.length > 0 &&
      h("span", { class: "unseen" }, `, after ${sourceNames.join(" and ")}`),
  ];
  return h("li", {}, h(box.child ? "a" : "div", properties, content));
}
