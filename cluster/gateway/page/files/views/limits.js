// The view of limits, blocks and lanes, each with the number of tasks that it holds back.

import { queueUrl } from "../parts/address.js";
import { fetchScanPage } from "../parts/ask.js";
import { actionButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import { cell, emptyNote, findField, link, noneNote, table } from "../parts/pieces.js";
import {
  atLeast,
  countOrDash,
  dash,
  formatCount,
  formatDuration,
  joinPresent,
  muted,
  shorten,
  timeElement,
  timeZoneName,
} from "../parts/words.js";

// The label of each reason for which tasks are held back.
const HOLDING_LABELS = {
  blocked: "Blocked",
  lane_full: "Lane concurrency reached",
  limit_full: "Concurrency limit reached",
  rate_used: "Rate limit reached",
  lane_rate_used: "Lane rate reached",
  limit_closed: "The limit is closed",
  reserved: "A slot is reserved for a task that has waited longer",
  steps_full: "No room for new workflows",
};
const NOTE_FIELD = { name: "note", label: "Note" };

// The three tables. For each row, `name`, `reason`, `cells` and `buttons` draw the parts.
const LIMITS = {
  title: "Limits",
  emptyText: "There are no limits.",
  columns: [
    ["Started", "num wide"],
    ["Running", "num"],
    ["Waiting", "num"],
  ],
  name: limitName,
  reason: limitReason,
  cells: usageCells,
  buttons: limitButtons,
};
const BLOCKS = {
  title: "Blocks",
  emptyText: "Nothing is blocked.",
  columns: [
    ["Since", "num wide"],
    ["Waiting", "num"],
  ],
  name: (block) => describeBlock(block, (text) => shorten(text, 40)),
  reason: blockReason,
  cells: blockCells,
  buttons: unblockButton,
};
const LANES = {
  title: "Lanes",
  emptyText: "No task has a lane.",
  columns: [
    ["Weight", "num wide"],
    ["Started", "num wide"],
    ["Running", "num"],
    ["Waiting", "num"],
  ],
  name: laneName,
  reason: holdingLabel,
  cells: (lane) => [formatCount(lane.weight), ...usageCells(lane)],
  buttons: weightButton,
};

export const limitsView = {
  title: () => "Limits",
  actions: (page) => [
    findField(page, "limits", "Filter limits, blocks and lanes by name"),
    page.head && page.may("rule") && blockButton(page),
  ],
  draw: (page) => [
    section(page, LIMITS, page.data.limits),
    section(page, BLOCKS, !page.isRestricted() && page.data.blocks),
    section(page, LANES, page.data.lanes),
  ],
};

// Draws one of the three tables. `listing` is missing if the user's key may not see it.
function section(page, kind, listing) {
  if (!listing) {
    const explanation = emptyNote("Not available to a key that is restricted to some queues.");
    return h("section", {}, h("h2", {}, kind.title), explanation);
  }
  const columns = [["Name"], ...kind.columns, page.may("rule") && [""]];
  const rows = listing.rows.map((entry) => entryRow(page, kind, entry));
  return h(
    "section",
    {},
    h("h2", {}, kind.title, h("span", {}, countText(listing))),
    rows.length > 0 ? table(columns, rows, "held") : noRowsNote(page, kind, listing),
  );
}

function countText({ rows, count, seen, complete }) {
  const total = atLeast(count, complete);
  if (count <= rows.length) return total;
  if (complete) return `the ${rows.length} busiest of ${total}`;
  const examined = `those among the first ${formatCount(seen)}`;
  return `the ${rows.length} busiest of ${examined}; ${total} in all`;
}

function noRowsNote(page, kind, { seen, complete }) {
  if (!complete) return emptyNote(`No matches among the first ${formatCount(seen)}.`);
  return noneNote(page, page.query.find ? "No matches." : kind.emptyText);
}

function entryRow(page, kind, entry) {
  const { now } = page.head;
  const cells = kind.cells(entry, now).map((content, index) => {
    const [, className] = kind.columns[index];
    return cell(className, content);
  });
  return h(
    "tr",
    { key: JSON.stringify([entry.name, entry.lane, entry.queue]) },
    h(
      "th",
      { scope: "row", class: entry.waiting > 0 && "warn" },
      kind.name(entry),
      h("small", {}, kind.reason(entry, now)),
    ),
    cells,
    page.may("rule") && cell("act", h("div", { class: "acts" }, kind.buttons(page, entry))),
  );
}

function holdingLabel({ holding }) {
  return HOLDING_LABELS[holding] ?? holding;
}

// Draws how many tasks of a limit or a lane have started, are running and are waiting.
function usageCells(entry) {
  return [
    entry.rate ? rateUsage(entry) : dash(),
    usage(entry.running, entry.concurrency),
    countOrDash(entry.waiting),
  ];
}

// Formats "3 of 10", or only the count if there is no maximum.
function usage(count, maximum) {
  return maximum ? `${formatCount(count)} of ${formatCount(maximum)}` : countOrDash(count);
}

function rateUsage(entry) {
  return `${usage(entry.started, entry.rate)} in ${formatDuration(entry.period_ms)}`;
}

// Draws the rate below the name, for narrow screens, which hide its column.
function narrowRateUsage(entry) {
  return entry.rate > 0 && h("small", { class: "narrow" }, rateUsage(entry));
}

function untilText(entry, now) {
  return entry.until_wall_ms > 0 && [" until ", timeElement(entry.until_wall_ms, now)];
}

function noteText(entry) {
  return entry.note && `: ${own(entry.note)}`;
}

function numberField(name, label, value, { min = 0, step = 1 } = {}) {
  return { name, label, value, min, step, type: "number", required: true };
}

function limitName(limit) {
  return [shorten(limit.name), narrowRateUsage(limit)];
}

function limitReason(limit, now) {
  if (!limit.holding) return null;
  return [holdingLabel(limit), untilText(limit, now), isClosed(limit) && noteText(limit)];
}

function isClosed(limit) {
  return limit.holding === "limit_closed";
}

function limitButtons(page, limit) {
  return [
    changeLimitButton(page, limit),
    isClosed(limit) ? openLimitButton(page, limit) : closeLimitButton(page, limit),
  ];
}

function changeLimitButton(page, { name, rate, period_ms: periodMs, concurrency }) {
  const fields = [
    numberField("rate", "Starts per period", rate),
    numberField("period", "Period in seconds", periodMs / 1000, { min: 0.001, step: "any" }),
    numberField("concurrency", "Concurrency", concurrency),
  ];
  // Only what was edited is sent, because somebody else may have changed the rest meanwhile. A rate
  // means nothing without its period, so these two go together.
  const select = (typed) => {
    const edits = {};
    const hasNewRate = typed.rate !== rate || typed.period !== periodMs / 1000;
    if (hasNewRate) Object.assign(edits, { rate: typed.rate, period: typed.period });
    if (typed.concurrency !== concurrency) edits.concurrency = typed.concurrency;
    return edits;
  };
  return actionButton(page, {
    action: "change_limit",
    body: { name },
    select,
    subject: own(name),
    question: { yes: "Change", text: "0 means unlimited. Running tasks continue.", fields },
    success: `${own(name)} is changed.`,
  });
}

function openLimitButton(page, { name }) {
  return actionButton(page, {
    action: "close_limit",
    body: { name, pause: 0 },
    subject: own(name),
    question: { yes: "Open", text: "Its tasks can start again." },
    success: `${own(name)} is open.`,
  });
}

function closeLimitButton(page, { name }) {
  const fields = [numberField("pause", "Duration in seconds", 600, { min: 1 }), NOTE_FIELD];
  // A repeated request asks only for the rest of the duration. A pause of 0 would open the limit.
  const select = (typed, ageMs) => {
    const pause = (typed.pause * 1000 - ageMs) / 1000;
    if (pause <= 0) throw new Error("The duration has passed since the first request.");
    return { ...typed, pause };
  };
  return actionButton(page, {
    action: "close_limit",
    body: { name },
    select,
    subject: own(name),
    question: { yes: "Close", text: "None of its tasks will start during this time.", fields },
    success: `${own(name)} is closed.`,
  });
}

// Returns the parts of "NAME in lane LANE". A block may lack either. `format` prepares the two
// names.
function describeBlock({ name, lane }, format) {
  return [format(name), name && lane && " in ", lane && "lane ", format(lane)];
}

function blockReason(block, now) {
  return ["Blocked", untilText(block, now), noteText(block)];
}

function blockCells(block, now) {
  return [timeElement(block.since_wall_ms, now), blockedCount(block)];
}

function blockedCount(block) {
  if (block.lane) return countOrDash(block.waiting);
  // A task without options counts for the block of its name only once a claim has reached it.
  return block.waiting ? atLeast(block.waiting, false) : muted("none seen");
}

function blockButton(page) {
  const text =
    "Tasks with this name, in this lane, are blocked in all queues. An empty field matches all. " +
    "Running tasks continue.";
  const prepare = async () => {
    const known = await fetchScanPage("known_names", {});
    return { fields: blockFields(known), doubt: (typed) => unknownBlockText(typed, known) };
  };
  return actionButton(page, {
    action: "block",
    question: { yes: "Block tasks", text, fields: blockFields({}), prepare },
    success: (_, { name = "", lane = "" }) =>
      `The block of ${joinPresent(describeBlock({ name, lane }, own), "")} is set.`,
  });
}

function blockFields({ names, lanes }) {
  return [
    { name: "name", label: "Task name", choices: names, autocomplete: "off" },
    { name: "lane", label: "Lane", choices: lanes, autocomplete: "off" },
    { name: "until_at", label: `Until (optional, ${timeZoneName()})`, type: "datetime-local" },
    NOTE_FIELD,
  ];
}

// Points out a name or a lane that no task has. It may be a typo, or its tasks may come later.
function unknownBlockText({ name, lane }, { names, lanes, complete }) {
  const sentences = [
    name && !names.includes(name) && `No known task or function is named “${own(name)}”.`,
    lane && !lanes.includes(lane) && `No known task is in the lane “${own(lane)}”.`,
  ];
  const text = joinPresent(sentences, " ");
  return text && !complete ? `${text} There are too many to compare with all.` : text;
}

function unblockButton(page, block) {
  return actionButton(page, {
    action: "unblock",
    body: { name: block.name, lane: block.lane },
    subject: joinPresent(describeBlock(block, own), ""),
    question: { yes: "Unblock", text: "The tasks keep their positions in the queue." },
    success: "The block is lifted.",
  });
}

function laneName(entry) {
  const { lane, queue } = entry;
  return [
    shorten(lane, 40) || "No lane",
    queue && muted(" in ", link(queueUrl(queue), shorten(queue, 30))),
    narrowRateUsage(entry),
  ];
}

function weightButton(page, { lane, weight }) {
  if (!lane) return null;
  return actionButton(page, {
    action: "weigh_lane",
    body: { lane },
    subject: own(lane),
    question: {
      yes: "Set weight",
      text: "Its share of worker time, in all queues. The default weight is 1.",
      fields: [numberField("weight", "Weight", weight, { min: 1 })],
    },
    success: `${own(lane)} has its new weight.`,
  });
}
