// The cluster: who leads, how far each member is, and how much room its disk has.

import { h } from "./dom.js";
import { figure } from "./queues.js";
import { count, counted, duration, size } from "./words.js";

const SERVES = ["leader", "follower"];
const look = (member) => (member.role === "leader" ? "leader" : SERVES.includes(member.role) ? "" : "away");

function behind(member) {
  if (member.role === "leader") return "";
  if (!SERVES.includes(member.role)) return member.state || member.role;
  if (member.lag === null) return "";
  return member.lag ? `${counted(member.lag, "entry", "entries")} behind` : "up to date";
}

export function memberList(members) {
  return h("ul", { class: "nodes" }, members.map((one) => h("li", { key: one.node_id, class: look(one) },
    h("i", {}), h("b", {}, one.node_id), h("span", { class: "soft" }, one.role),
    h("small", {}, [behind(one), one.free_bytes !== null && `${size(one.free_bytes)} free`].filter(Boolean).join(" · ")))));
}

export const cluster = {
  title: () => "Cluster",
  draw(page) {
    const { members, term, level, cluster_id: id, applied } = page.data;
    const known = (value, text) => (value === null ? figure(0) : text(value));
    const titles = [["Node", ""], ["Lag", "num"], ["Disk free", "num"], ["Log", "num wide"], ["Last contact", "num wide"], ["Version", "num wide"]];
    const facts = [["Term", count(term)], ["Entries", count(applied)], ["Feature level", level], ["Cluster", id]];
    return [
      h("section", {}, h("h2", {}, "Nodes", h("span", {}, count(members.length))),
        h("table", {},
          h("thead", {}, h("tr", {}, titles.map(([text, kind]) => h("th", { scope: "col", class: kind }, text)))),
          h("tbody", {}, members.map((one) => h("tr", { key: one.node_id },
            h("th", { scope: "row", class: SERVES.includes(one.role) ? "" : "bad" }, one.node_id, h("small", {}, [one.role, one.state].filter(Boolean).join(": "))),
            h("td", { class: "num" }, one.role === "leader" ? figure(0) : known(one.lag, (lag) => (lag ? counted(lag, "entry", "entries") : "none"))),
            h("td", { class: "num" }, known(one.free_bytes, size)),
            h("td", { class: "num wide" }, known(one.log_bytes, size)),
            h("td", { class: "num wide" }, known(one.heard_ms_ago, (ms) => `${duration(ms)} ago`)),
            h("td", { class: "num wide" }, one.version || figure(0))))))),
      h("section", {}, h("h2", {}, "Details"), h("dl", { class: "figures words" }, facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))))),
    ];
  },
};
