// The cluster: who leads, how far each member is, and how much room its disk has.

import { h } from "../parts/dom.js";
import { facts, table } from "../parts/pieces.js";
import { count, counted, duration, figure, size } from "../parts/words.js";

const SERVES = ["leader", "follower"];
// A member that is on its way to a vote needs watching; one that is gone needs help.
const level = ({ role, condition }) => (SERVES.includes(role) ? (condition ? "warn" : "") : ["unreachable", "removed"].includes(role) ? "bad" : "warn");
const look = (member) => level(member) || member.role;

// Returns the member's lag as a time, or else in entries that it has yet to receive; null if unknown.
function lagText(member) {
  if (member.behind_ms >= 1000) return duration(member.behind_ms);
  if (member.lag === null) return null;
  return member.lag ? counted(member.lag, "entry", "entries") : "none";
}

function behind(member) {
  if (level(member)) return member.state || member.role;
  if (member.role === "leader") return "";
  if (member.lag === null) return "";
  return member.lag || member.behind_ms >= 1000 ? `${lagText(member)} behind` : "up to date";
}

export function memberList(members) {
  return h("ul", { class: "nodes" }, members.map((one) => h("li", { key: one.node_id, class: look(one) },
    h("i", {}), h("b", {}, one.node_id), h("span", { class: "soft" }, one.role),
    h("small", {}, [behind(one), one.free_bytes !== null && `${size(one.free_bytes)} free`].filter(Boolean).join(" · ")))));
}

export const cluster = {
  title: () => "Cluster",
  draw(page) {
    const { members, term, cluster_id: id, applied } = page.data;
    const known = (value, text) => (value === null ? figure(0) : text(value));
    const titles = [["Node", ""], ["Lag", "num"], ["Disk free", "num"], ["Log", "num wide"], ["Last contact", "num wide"], ["Version", "num wide"]];
    const details = [["Term", count(term)], ["Entries", count(applied)], ["Feature level", page.data.level], ["Cluster", id]];
    return [
      h("section", {}, h("h2", {}, "Nodes", h("span", {}, count(members.length))),
        table(titles,
          members.map((one) => h("tr", { key: one.node_id },
            h("th", { scope: "row", class: level(one) }, one.node_id, h("small", {}, [one.role, one.state].filter(Boolean).join(": "))),
            h("td", { class: "num" }, one.role === "leader" ? figure(0) : lagText(one) ?? figure(0)),
            h("td", { class: "num" }, known(one.free_bytes, size)),
            h("td", { class: "num wide" }, known(one.log_bytes, size)),
            h("td", { class: "num wide" }, known(one.heard_ms_ago, (ms) => `${duration(ms)} ago`)),
            h("td", { class: "num wide" }, one.version || figure(0)))))),
      h("section", {}, h("h2", {}, "Details"), facts(details, "words")),
    ];
  },
};
