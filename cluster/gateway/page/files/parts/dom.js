// Elements as plain objects, and a document that is brought in line with them.
//
// What people wrote becomes text nodes and attributes here, never markup. Elements that stay the
// same stay in place, so that focus, scrolling and selected text outlive each look at the cluster.

const SVG = new Set(["svg", "g", "path", "line", "text", "rect"]);

// Characters that change the direction of the text after them, or end a paragraph. They can break
// out of any element, so every text and label shows them as escapes.
const TURNING = /[\u001c-\u001e\u0085\u2028-\u202e\u2066-\u2069]/g;
// The marks around a part of a sentence that a user wrote. The node uses them too (rows.py).
const OPEN = "\ufdd0", CLOSE = "\ufdd1";
const MARKS = /[\ufdd0\ufdd1]/g;
const MARKED = /\ufdd0([^\ufdd0\ufdd1]*)\ufdd1/g;
const LABELS = new Set(["title", "aria-label"]);

const escaped = (text, pattern) => text.replace(pattern, (one) => `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`);

// Marks a user's text, so that right-to-left letters in it do not reorder the sentence around it.
export const own = (text) => (/[^\0-\x7f]/.test(text) ? `${OPEN}${escaped(text, MARKS)}${CLOSE}` : text);

// A sentence for a place that takes no elements, such as the title of the window.
export const plain = (text) => escaped(text, TURNING).replace(MARKED, "\u2068$1\u2069");

function isolated(child) {
  if (typeof child !== "string") return child;
  const parts = escaped(child, TURNING).split(MARKED);
  return parts.map((part, index) => (index % 2 ? { tag: "bdi", key: null, properties: {}, children: [part] } : part));
}

// h("a", {href: "#/"}, "text", more): `key` names an element among its neighbours; properties that
// begin with "on" are handlers; null and false children are left out.
export function h(tag, properties, ...children) {
  const { key = null, ...rest } = properties ?? {};
  const kept = children.flat(Infinity).flatMap(isolated).filter(shown);
  return { tag, key, properties: rest, children: kept };
}

const shown = (one) => one !== null && one !== undefined && one !== false && one !== "";

export function patch(parent, wanted) {
  const focused = document.activeElement;
  patchChildren(parent, wanted.filter(shown));
  // An element that moved has lost the focus.
  if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true });
}

function patchChildren(parent, wanted) {
  const keyed = new Map();
  for (const node of parent.childNodes) if (node.taskq?.key != null) keyed.set(node.taskq.key, node);
  // What goes is removed first: what stays then need not move, which would reset its scrolling.
  const keys = new Set(wanted.map((one) => one.key));
  for (const [key, node] of keyed) if (!keys.has(key)) node.remove();
  let next = parent.firstChild;
  for (const one of wanted) {
    const node = one.key != null ? keyed.get(one.key) : firstFit(next, one);
    if (!fits(node, one)) {
      parent.insertBefore(make(one), next);
      continue;
    }
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, one);
  }
  while (next) {
    const after = next.nextSibling;
    next.remove();
    next = after;
  }
}

// Something before it may have gone.
function firstFit(node, one) {
  while (node && !fits(node, one)) node = node.nextSibling;
  return node;
}

function fits(node, one) {
  if (!node) return false;
  if (typeof one !== "object") return node.nodeType === Node.TEXT_NODE;
  return node.taskq?.tag === one.tag && node.taskq.key === one.key;
}

function make(one) {
  if (typeof one !== "object") return document.createTextNode(String(one));
  const node = SVG.has(one.tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", one.tag)
    : document.createElement(one.tag);
  node.taskq = { tag: one.tag, key: one.key, properties: {} };
  update(node, one);
  return node;
}

function update(node, one) {
  if (typeof one !== "object") {
    if (node.data !== String(one)) node.data = String(one);
    return;
  }
  patchChildren(node, one.children); // first, because the value of a select names one of them
  const before = node.taskq.properties;
  for (const name of Object.keys(before)) if (!(name in one.properties)) set(node, name, null);
  for (const [name, value] of Object.entries(one.properties)) {
    if (name === "checked" || name === "indeterminate") node[name] = value;
    else if (before[name] !== value) set(node, name, value);
  }
  node.taskq.properties = one.properties;
}

function set(node, name, value) {
  if (name.startsWith("on")) node[name] = value;
  else if (name === "value") node.value = value ?? "";
  else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else if (name === "grow") node.style.flexGrow = value;
  else if (LABELS.has(name)) node.setAttribute(name, plain(value));
  else node.setAttribute(name, value === true ? "" : String(value));
}
