// A workflow as a graph: boxes in columns, and lines to each from those that it follows.

import { taskAt } from "./address.js";
import { h, own } from "./dom.js";
import { count, lookOf, STATES, stateCounts } from "./words.js";

// The part of a column's width that is free on each side of its boxes; see steps.css.
const MARGIN = 0.09;

// The boxes by column. A line that passes a column gets a place in it, so that it crosses no box.
function columnsOf(boxes) {
  const first = boxes[0].stage;
  const columns = Array.from({ length: boxes.at(-1).stage - first + 1 }, () => []);
  const places = boxes.map((box) => ({ box, column: box.stage - first, from: [], next: null }));
  const reaching = (place, column) => {
    if (place.column === column) return place;
    if (!place.next) columns[place.column + 1].push(place.next = { column: place.column + 1, from: [place], next: null });
    return reaching(place.next, column);
  };
  for (const place of places) {
    columns[place.column].push(place);
    place.from = place.box.after.map((at) => reaching(places[at], place.column - 1));
  }
  const height = Math.max(...columns.map((column) => column.length));
  const middle = ({ from }) => from.reduce((sum, one) => sum + one.y, 0) / (from.length || 1);
  for (const column of columns) {
    column.sort((one, other) => middle(one) - middle(other));
    column.forEach((place, row) => { place.y = row + 0.5 + (height - column.length) / 2; });
  }
  return [columns, height];
}

function lines({ box, column, from, y }) {
  const curves = from.map((one) => `M${column - MARGIN} ${one.y}C${column} ${one.y} ${column} ${y} ${column + MARGIN} ${y}`);
  return curves.join("") + (box ? "" : `H${column + 1 - MARGIN}`);
}

function drawn({ box }, boxes) {
  if (!box) return h("li", { "aria-hidden": "true" });
  const text = box.count ? stateCounts(box.text) : STATES[box.state] ?? box.state;
  return h("li", {}, h(box.child ? "a" : "div", { class: `node ${lookOf(box.state)}`, href: box.child && taskAt(box.child), title: `${own(box.name)}: ${text}` },
    h("b", {}, own(box.name)), h("small", {}, text),
    box.after.length > 0 && h("span", { class: "unseen" }, `, after ${box.after.map((at) => own(boxes[at].name)).join(" and ")}`)));
}

export function graph({ boxes, stage_count: all, planned }) {
  if (boxes.length < 2) return null;
  const [columns, height] = columnsOf(boxes);
  const part = columns.length < all && `, stages ${count(boxes[0].stage + 1)} to ${count(boxes.at(-1).stage + 1)} of ${count(all)}`;
  return h("section", { key: "graph" },
    h("h2", {}, "Graph", h("span", {}, planned ? "as planned" : "the steps so far", part)),
    h("div", { class: "scrolls", tabindex: 0, role: "group", "aria-label": "Graph of the steps" }, h("div", { class: "graph" },
      h("svg", { viewBox: `0 0 ${columns.length} ${height}`, preserveAspectRatio: "none", "aria-hidden": "true" }, h("path", { d: columns.flat().map(lines).join("") })),
      columns.map((column) => h("ul", {}, column.map((place) => drawn(place, boxes)))))));
}
