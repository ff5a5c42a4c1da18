// Curves over time. A plot says in words what it shows, for those who do not see it.

import { h } from "./dom.js";
import { rate, zone } from "./words.js";

const HEIGHT = 120, FOOT = 20;
const minutes = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const seconds = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

// `series`: [{name, points: [[ms, value]]}], two at most, over the same times.
// Points that are more than `gap` apart are not joined: nothing was recorded between them.
export function plot(label, series, { now, gap, unit = rate }) {
  // Letters shrink with the drawing: a phone gets a smaller one.
  const width = innerWidth < 820 ? 340 : 560;
  const times = series.flatMap((one) => one.points.map(([at]) => at));
  const from = Math.min(...times), to = Math.max(...times, now - gap);
  const top = ceiling(Math.max(1, ...series.flatMap((one) => one.points.map(([, value]) => value))));
  const x = (at) => (width * (at - from)) / Math.max(1, to - from);
  const y = (value) => HEIGHT - (HEIGHT - 8) * (value / top);
  const place = ([at, value]) => `${x(at).toFixed(1)},${y(value).toFixed(1)}`;
  const path = (points) => stretches(points, gap).map((some) => `M${some.map(place).join("L")}h0`).join("");
  const area = (points) => stretches(points, gap).map((some) => `M${[[some[0][0], 0], ...some, [some.at(-1)[0], 0]].map(place).join("L")}Z`).join("");
  const clock = to - from < 600_000 ? seconds : minutes;
  const said = series.map((one) => `${one.name} ${unit(one.points.at(-1)?.[1] ?? 0)} last, ${unit(Math.max(0, ...one.points.map(([, value]) => value)))} at most`);
  const steps = [0.5, 1].map((part) => part * top);
  const ticks = width < 500 ? [0, 0.5, 1] : [0, 0.25, 0.5, 0.75, 1];
  return h("svg", { viewBox: `0 0 ${width} ${HEIGHT + FOOT}`, role: "img", "aria-label": `${label}: ${said.join("; ")}` },
    steps.map((value) => h("line", { class: "grid", x1: 0, x2: width, y1: y(value), y2: y(value) })),
    h("line", { class: "grid", x1: 0, x2: width, y1: HEIGHT, y2: HEIGHT }),
    h("path", { class: "area", d: area(series[0].points) }),
    series.map((one, index) => h("path", { class: `line ${"ab"[index]}`, d: path(one.points) })),
    steps.map((value) => h("text", { class: "tick", x: 0, y: y(value) + 12 }, unit(value))),
    ticks.map((part) => h("text", {
      class: "tick", x: part * width, y: HEIGHT + 16, "text-anchor": part === 0 ? "start" : part === 1 ? "end" : "middle",
    }, part === 1 ? "now" : `${clock.format(new Date(from + part * (to - from)))}${part ? "" : ` ${zone()}`}`)));
}

function stretches(points, gap) {
  const found = [];
  points.forEach((point, index) => {
    if (!index || point[0] - points[index - 1][0] > gap) found.push([]);
    found.at(-1).push(point);
  });
  return found;
}

export function key(...names) {
  return h("span", { class: "key" }, names.map((name, index) => h("span", {}, h("i", { class: "ab"[index] }), name)));
}

export function spark(points) {
  const top = Math.max(1, ...points);
  const step = 90 / Math.max(1, points.length - 1);
  const path = points.map((value, index) => `${index ? "L" : "M"}${(index * step).toFixed(1)},${(21 - 19 * (value / top)).toFixed(1)}`).join("");
  return h("svg", { class: "spark", viewBox: "0 0 90 22", "aria-hidden": "true" }, h("path", { class: "line a", d: path }));
}

// The next number that is easy to read: 1, 2 or 5 with zeros.
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((one) => one * unit >= value) * unit;
}
