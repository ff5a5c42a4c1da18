// A small virtual DOM. `h` describes an element as a plain object, and `patch` updates the document
// to match such descriptions.
//
// Text becomes text nodes and attributes, never markup. Unchanged nodes stay in place, so the
// focus, scroll positions and selected text survive each poll.

import { keepingFocus } from "./focus.js";

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "g", "path", "line", "text", "rect"]);
// The attributes whose values are shown or read to the user.
const LABEL_ATTRIBUTES = new Set(["title", "aria-label"]);

// Characters that change the direction of the text after them, or end a paragraph. They can break
// out of any element, so every text and label shows them as escapes.
const DIRECTION_CONTROLS = /[\u001c-\u001e\u0085\u2028-\u202e\u2066-\u2069]/g;
// The marks around the part of a sentence that a user wrote. The node adds them too, in rows.py.
const OPENING_MARK = "\ufdd0";
const CLOSING_MARK = "\ufdd1";
const MARKS = /[\ufdd0\ufdd1]/g;
const MARKED_TEXT = /\ufdd0([^\ufdd0\ufdd1]*)\ufdd1/g;
const NOT_ASCII = /[^\0-\x7f]/;
// The cluster's messages are also written for terminals, so they put commands in backticks.
const QUOTED_COMMAND = /`((?:python -m )?taskq[ .][^`]+)`/;
// The elements that show their text exactly as it is.
const VERBATIM_TAGS = new Set(["pre", "code", "textarea", "option"]);

// Describes an element, as in h("a", { href: "#/" }, "Overview").
//
// The property `key` identifies the element among its siblings. Properties that begin with "on" are
// event handlers. Children may be nested in arrays; null, undefined, false and "" are left out.
export function h(tag, properties, ...children) {
  const { key = null, ...otherProperties } = properties ?? {};
  let parts = children.flat(Infinity).flatMap(isolateMarkedText);
  if (!VERBATIM_TAGS.has(tag)) parts = parts.flatMap(formatCommands);
  return { tag, key, properties: otherProperties, children: parts.filter(isShown) };
}

// Updates the children of the DOM node `parent` to match the descriptions in `children`.
export function patch(parent, children) {
  keepingFocus(() => patchChildren(parent, children.filter(isShown)));
}

// Discards what the user has typed: each field gets the value with which it was last drawn.
export function resetFields() {
  for (const field of document.querySelectorAll("input, select")) {
    const properties = field.taskq?.properties ?? {};
    const value = properties.value ?? "";
    if ("value" in properties && field.value !== value) field.value = value;
  }
}

// Marks a user's own text, so that right-to-left letters in it cannot reorder the sentence around
// it.
export function own(text) {
  if (!NOT_ASCII.test(text)) return text;
  return OPENING_MARK + escapeCharacters(text, MARKS) + CLOSING_MARK;
}

// Prepares a sentence for a place that cannot contain elements, such as the title of the window.
export function plainText(text) {
  return escapeCharacters(text, DIRECTION_CONTROLS).replace(MARKED_TEXT, "\u2068$1\u2069");
}

// Replaces each character that matches `pattern` with its Unicode escape.
export function escapeCharacters(text, pattern) {
  return text.replace(pattern, (character) => {
    const code = character.charCodeAt(0).toString(16).padStart(4, "0");
    return `\\u${code}`;
  });
}

// Splits a string, and wraps each part that `own` has marked in a <bdi> element.
function isolateMarkedText(child) {
  if (typeof child !== "string") return child;
  const parts = escapeCharacters(child, DIRECTION_CONTROLS).split(MARKED_TEXT);
  return parts.map((part, index) => {
    const isMarked = index % 2 === 1;
    return isMarked ? { tag: "bdi", key: null, properties: {}, children: [part] } : part;
  });
}

// Splits a string, and wraps each quoted command in a <code> element.
function formatCommands(child) {
  if (child?.tag === "bdi") return { ...child, children: child.children.flatMap(formatCommands) };
  if (typeof child !== "string") return child;
  const parts = child.split(QUOTED_COMMAND);
  return parts.map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part)).filter(isShown);
}

function isShown(child) {
  return child !== null && child !== undefined && child !== false && child !== "";
}

function isText(description) {
  return typeof description !== "object";
}

function patchChildren(parent, descriptions) {
  const nodesByKey = keyedChildren(parent);
  // Remove obsolete nodes first. The others then need not move, which would reset their scrolling.
  const wantedKeys = new Set(descriptions.map((description) => description.key));
  for (const [key, node] of nodesByKey) {
    if (!wantedKeys.has(key)) node.remove();
  }
  let nextNode = parent.firstChild;
  for (const description of descriptions) {
    const hasKey = description.key != null;
    const node = hasKey ? nodesByKey.get(description.key) : findReusable(nextNode, description);
    if (!isReusable(node, description)) {
      parent.insertBefore(createNode(description), nextNode);
      continue;
    }
    if (node === nextNode) nextNode = nextNode.nextSibling;
    else parent.insertBefore(node, nextNode);
    updateNode(node, description);
  }
  removeFrom(nextNode);
}

// Returns a map from keys to the children that have them.
function keyedChildren(parent) {
  const nodesByKey = new Map();
  for (const node of parent.childNodes) {
    if (node.taskq?.key != null) nodesByKey.set(node.taskq.key, node);
  }
  return nodesByKey;
}

// Removes a node and all siblings after it.
function removeFrom(node) {
  while (node) {
    const nextNode = node.nextSibling;
    node.remove();
    node = nextNode;
  }
}

// Returns the first reusable node among `node` and its later siblings, or null.
function findReusable(node, description) {
  while (node && !isReusable(node, description)) node = node.nextSibling;
  return node;
}

function isReusable(node, description) {
  if (!node) return false;
  if (isText(description)) return node.nodeType === Node.TEXT_NODE;
  return node.taskq?.tag === description.tag && node.taskq.key === description.key;
}

// Creates a DOM node. An element remembers its description in the attribute `taskq`.
function createNode(description) {
  if (isText(description)) return document.createTextNode(String(description));
  const { tag, key } = description;
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG_NAMESPACE, tag)
    : document.createElement(tag);
  node.taskq = { tag, key, properties: {} };
  updateNode(node, description);
  return node;
}

function updateNode(node, description) {
  if (isText(description)) {
    const text = String(description);
    if (node.data !== text) node.data = text;
    return;
  }
  // The children come first, because the value of a <select> must name an existing option.
  patchChildren(node, description.children);
  const oldProperties = node.taskq.properties;
  for (const name of Object.keys(oldProperties)) {
    if (!(name in description.properties)) setProperty(node, name, null);
  }
  for (const [name, value] of Object.entries(description.properties)) {
    // A click changes these two in the DOM, so they are set every time.
    if (name === "checked" || name === "indeterminate") node[name] = value;
    else if (oldProperties[name] !== value) setProperty(node, name, value);
  }
  node.taskq.properties = description.properties;
}

function setProperty(node, name, value) {
  if (name.startsWith("on")) node[name] = value;
  else if (name === "value") node.value = value ?? "";
  else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else if (name === "grow") node.style.flexGrow = value;
  else if (LABEL_ATTRIBUTES.has(name)) node.setAttribute(name, plainText(value));
  else node.setAttribute(name, value === true ? "" : String(value));
}
