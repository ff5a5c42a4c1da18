// The results of the search box. Tags, ids and names are looked up at once, while arguments and
// errors are searched page by page. If nothing has the whole text, its likeliest word is searched.

import { queueUrl, replaceAddress, taskUrl, viewUrl } from "../parts/address.js";
import { h, own } from "../parts/dom.js";
import { chipLink, emptyNote, link, noneNote, note } from "../parts/pieces.js";
import { Scan, scanStatus, scanTime } from "../parts/scan.js";
import { taskTable } from "../parts/task_table.js";
import { atLeast, capitalize, formatCount, shorten } from "../parts/words.js";

// If a tag or an id matches, the search of the text pauses after this many pages.
const PAGE_COUNT_AFTER_MATCH = 3;

export const searchView = {
  tab: "tasks",
  title: (page) => (page.query.q ? `Search for “${own(page.query.q)}”` : "Search"),
  open: () => ({ textSearch: null, wordSearch: null }),
  close: stopSearches,
  refresh,
  changed: discardSearches,
  draw,
};

function stopSearches({ local }) {
  local.textSearch?.stop();
  local.wordSearch?.stop();
}

function discardSearches(page) {
  stopSearches(page);
  page.local.textSearch = null;
  page.local.wordSearch = null;
}

function searchAgain(page) {
  discardSearches(page);
  refresh(page);
}

// Goes to the task if the text is a whole id. Otherwise, starts to search arguments and errors.
function refresh(page) {
  const { local, data } = page;
  if (data.task) {
    replaceAddress(taskUrl(data.task));
    return;
  }
  const text = page.query.q;
  if (local.textSearch || !text) return;
  const hasMatches = data.tagged.length > 0 || data.ids.tasks.length > 0;
  local.textSearch = new Scan("tasks", { text }, () => {
    if (!hasMatches) searchWordInstead(page, local, data.words[0]);
    page.draw();
  });
  local.textSearch.run(hasMatches ? PAGE_COUNT_AFTER_MATCH : Infinity);
}

// Starts to search for one word, once the search for the whole text has ended without a match.
function searchWordInstead(page, local, word) {
  const { isComplete, tasks } = local.textSearch;
  if (!word || local.wordSearch || !isComplete || tasks.length > 0) return;
  local.wordSearch = new Scan("tasks", { text: word }, page.draw);
  local.wordSearch.run();
}

function draw(page) {
  const text = page.query.q;
  if (!text) {
    return h("section", {}, emptyNote("Type a tag, a task id or any text into the search box."));
  }
  const { tagged, ids, words } = page.data;
  const { textSearch, wordSearch } = page.local;
  return [
    tagged.map((matches) => tagSection(page, matches)),
    ids.tasks.length > 0 && idSection(page, ids, text),
    tagged.length === 0 && noTagSection(page, text),
    queuesAndNamesSection(page.data, text),
    textSearch && textSection(page, textSearch),
    wordSearch && textSection(page, wordSearch),
    words.length > 0 && wordLinks(words),
  ];
}

// Draws the heading of some matches. With a `filter`, it links to the list of all of them.
function matchesHeading(title, { tasks, complete }, filter, time = null) {
  const hasTasks = tasks.length > 0;
  const hasList = filter && (hasTasks || !complete);
  return h(
    "h2",
    {},
    h("b", {}, title),
    hasTasks && h("span", {}, atLeast(tasks.length, complete)),
    h("span", { class: "acts" }, hasList && link(viewUrl("tasks", filter), "Open as a list"), time),
  );
}

function tagSection(page, matches) {
  const { tag, tasks } = matches;
  return h(
    "section",
    { key: `tag ${tag}` },
    matchesHeading(`Tagged “${own(tag)}”`, matches, { tag }),
    tasks.length > 0
      ? taskTable(page, tasks)
      : emptyNote("None found so far. The list goes on searching."),
  );
}

function noTagSection(page, text) {
  return h(
    "section",
    { key: "untagged" },
    h("h2", {}, "Tags"),
    noneNote(page, `No task has “${own(text)}” as a tag, or as the value of a tag.`),
  );
}

function idSection(page, matches, text) {
  return h(
    "section",
    { key: "ids" },
    matchesHeading(`Ids that begin with ${text}`, matches, null),
    taskTable(page, matches.tasks),
    !matches.complete && note("Type more of the id to see the others."),
  );
}

function queuesAndNamesSection({ queues, queue_count: queueCount, names }, text) {
  if (queues.length === 0 && names.length === 0) return null;
  const chips = [
    names.map((name) => chipLink(viewUrl("tasks", { name }), "Tasks of ", shorten(name))),
    queues.map((queue) => chipLink(queueUrl(queue), "Queue ", shorten(queue))),
    queueCount > queues.length &&
      link(viewUrl("queues", { find: text }), `All ${formatCount(queueCount)} matching queues`),
  ];
  return h(
    "section",
    { key: "others" },
    h("h2", {}, "Queues and task names"),
    h("p", { class: "chips" }, chips),
  );
}

function wordLinks(words) {
  const links = words.map((word) => chipLink(viewUrl("search", { q: word }), shorten(word)));
  return h("p", { key: "words", class: "chips" }, "Search for a part:", links);
}

// Draws the tasks that contain the text, except those that an earlier section shows.
function textSection(page, search) {
  const { text } = search.filter;
  const { tagged, ids } = page.data;
  const shownTasks = [...tagged, ids].flatMap((matches) => matches.tasks);
  const shownIds = new Set(shownTasks.map((task) => task.id));
  const tasks = search.tasks.filter((task) => !shownIds.has(task.id));
  const noun = shownTasks.length > 0 ? "other task" : "task";
  const time = scanTime(search, page.head.now, () => searchAgain(page));
  const title = capitalize(`${noun}s with the text “${own(text)}”`);
  return h(
    "section",
    { key: `text ${text}` },
    matchesHeading(title, { tasks, complete: search.isComplete }, { text }, time),
    scanStatus(search),
    tasks.length > 0 ? taskTable(page, tasks) : noTextMatchNote(page, search, noun, text),
  );
}

function noTextMatchNote(page, search, noun, text) {
  if (search.isComplete) {
    return noneNote(
      page,
      `No ${noun} has “${own(text)}” in its tags, arguments or errors. ` +
        "Completed tasks keep their arguments only with the option keep_args.",
    );
  }
  if (search.isFull) return emptyNote("The first matches are shown above. The list has the rest.");
  return null;
}
