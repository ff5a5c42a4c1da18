// The view of schedules: when they run next, and how their last runs ended.

import { queueUrl, taskUrl, viewUrl } from "../parts/address.js";
import { actionButton } from "../parts/dialog.js";
import { h, own } from "../parts/dom.js";
import {
  emptyNote,
  findField,
  link,
  noneNote,
  note,
  numberedPager,
  pausedTabs,
} from "../parts/pieces.js";
import {
  atLeast,
  capitalize,
  countInDigits,
  dash,
  formatCount,
  formatDate,
  formatDuration,
  joinPresent,
  shorten,
  STATE_LABELS,
  timeSeries,
} from "../parts/words.js";

// The symbol for a run in each state, so that states differ by more than their colour.
const STATE_SYMBOLS = {
  completed: "✓",
  dead: "✕",
  retrying: "!",
  leased: "▸",
  cancelled: "–",
  expired: "∅",
  ready: "…",
  scheduled: "…",
};
const NO_SCHEDULES = "No schedules. An app declares them with @app.periodic.";

export const schedulesView = {
  title: () => "Schedules",
  actions: (page) => findField(page, "schedules", "Filter by schedule, task or queue"),
  draw,
};

function draw(page) {
  const { schedules, count, paused_count: pausedCount, seen, after: nextCursor } = page.data;
  const { find, paused, after } = page.query;
  const isComplete = !after && !nextCursor;
  const noun = paused ? "Paused schedules" : "Schedules";
  const title = find ? `${noun} matching “${own(find)}”` : noun;
  const items = schedules.map((schedule) => scheduleItem(page, schedule));
  return h(
    "section",
    {},
    h("h2", {}, h("b", {}, title), h("span", {}, atLeast(count, isComplete))),
    seen > 0 && pausedTabs(page, "schedules", atLeast(pausedCount, isComplete)),
    items.length > 0
      ? h("ul", { class: "rows schedules" }, items)
      : noSchedulesNote(page, isComplete),
    items.length > 0 && note("Times are in your time zone. The newest run is on the right."),
    numberedPager(page.data, (number) => viewUrl("schedules", { ...page.query, page: number })),
    !isComplete && otherPartsNote(page),
  );
}

function noSchedulesNote(page, isComplete) {
  if (!isComplete) return emptyNote("None found in this part.");
  if (page.query.find) return noneNote(page, "No matching schedules.");
  return noneNote(page, page.query.paused ? "No schedule is paused." : NO_SCHEDULES);
}

// Links to the other schedules, if there are more than one request reads.
function otherPartsNote({ query, data }) {
  const partUrl = (after) => viewUrl("schedules", { ...query, page: "", after });
  return note(
    `This part of the list covers ${countInDigits(data.seen, "schedule")}. `,
    query.after && [link(partUrl(""), "First part"), " "],
    data.after && link(partUrl(data.after), "Next part"),
  );
}

function scheduleItem(page, schedule) {
  return h(
    "li",
    { key: schedule.name },
    description(schedule),
    nextRuns(schedule, page.head.now),
    pastRuns(schedule),
    page.may("produce") && scheduleButtons(page, schedule),
  );
}

function description(schedule) {
  const taskName = shorten(schedule.task, 40) || "a task";
  const queueName = shorten(schedule.queue, 30);
  const queue = schedule.has_queue ? link(queueUrl(schedule.queue), queueName) : queueName;
  const problem = problemText(schedule);
  return h(
    "div",
    {},
    h("b", {}, shorten(schedule.name)),
    h("small", {}, timing(schedule), " · ", taskName, " in ", queue),
    problem && h("small", { class: "warn" }, problem),
  );
}

function timing(schedule) {
  if (schedule.cron) return [h("code", {}, schedule.cron), ` ${schedule.timezone}`];
  return `Every ${formatDuration(schedule.every_ms)}`;
}

// Says why a schedule does not run on time. Returns "" if it does.
function problemText(schedule) {
  if (schedule.paused) return schedule.note ? `Paused: ${own(schedule.note)}` : "Paused";
  const isLate = schedule.late_ms > schedule.grace_ms;
  const sentences = [
    isLate && `${formatDuration(schedule.late_ms)} late.`,
    capitalize(schedule.waits),
  ];
  return joinPresent(sentences, " ");
}

function nextRuns(schedule, now) {
  const times = timeSeries(schedule.next_wall_ms, now);
  return h("div", { class: "next" }, h("small", {}, "Next"), times.length > 0 ? times : dash());
}

function pastRuns({ runs: runCount, skipped, missed, recent }) {
  const counts = [
    countInDigits(runCount, "run"),
    skipped > 0 && `, ${formatCount(skipped)} skipped`,
    missed > 0 && `, ${formatCount(missed)} missed`,
    runCount > recent.length && `; the last ${recent.length}:`,
  ];
  const symbols = recent.map(runSymbol).reverse();
  return h("div", {}, h("small", {}, counts), h("div", { class: "runs" }, symbols));
}

// Draws the symbol of a run. It links to the run's task, unless that is no longer kept.
function runSymbol({ id, due, state }) {
  const label = `${formatDate(due)}: ${STATE_LABELS[state] ?? "no longer kept"}`;
  const properties = { key: id, title: label, "aria-label": label };
  if (!state) return h("span", { ...properties, role: "img" }, "?");
  return h("a", { ...properties, class: state, href: taskUrl(id) }, STATE_SYMBOLS[state] ?? "·");
}

function scheduleButtons(page, schedule) {
  return h(
    "div",
    { class: "acts" },
    runNowButton(page, schedule),
    schedule.paused ? resumeButton(page, schedule) : pauseButton(page, schedule),
  );
}

function runNowButton(page, { name }) {
  const subject = own(name);
  const success = (response) => {
    if (response.made) return `${subject} has submitted its task.`;
    return `${subject} submitted no task: an earlier one has the same unique key.`;
  };
  return actionButton(page, {
    action: "trigger_schedule",
    body: { name },
    subject,
    question: {
      yes: "Run now",
      title: `Run ${subject} now?`,
      text: "Its task is submitted once. Its due times do not change.",
    },
    success,
  });
}

function resumeButton(page, { name }) {
  return actionButton(page, {
    action: "resume_schedule",
    body: { name },
    subject: own(name),
    question: { yes: "Resume", text: "It continues from its next due time." },
    success: `${own(name)} is resumed.`,
  });
}

function pauseButton(page, { name }) {
  const fields = [{ name: "note", label: "Note" }];
  return actionButton(page, {
    action: "pause_schedule",
    body: { name },
    subject: own(name),
    question: { yes: "Pause", text: "It submits nothing until it is resumed.", fields },
    success: `${own(name)} is paused.`,
  });
}
