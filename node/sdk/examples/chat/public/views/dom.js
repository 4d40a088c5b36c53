// Helpers for the views. They add users' text only as text nodes, never as HTML.

/** Returns an element of index.html. */
export const $ = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
export const input = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ ($(id));
export const dialog = (/** @type {string} */ id) => /** @type {HTMLDialogElement} */ ($(id));

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]>} properties
 * @param {(Node | string | false)[]} children
 */
export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children.filter((child) => child !== false));
  return node;
}

/** Isolates a name, so that a right-to-left name does not reorder the words around it. */
export const isolated = (/** @type {string} */ name) => element("bdi", {}, name);

/** Returns text for screen readers only. */
export const unseen = (/** @type {string} */ text) => element("span", { className: "unseen" }, text);

/** Changes the text only if it differs, because a screen reader announces each change of a status. */
export function setText(/** @type {HTMLElement} */ node, /** @type {string} */ text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Returns the time of day, with the date unless it is today. */
export function timeOf(/** @type {number} */ ms) {
  const date = new Date(ms);
  const day =
    date.toDateString() === new Date().toDateString() ? {} : /** @type {const} */ ({ day: "numeric", month: "short" });
  return element("time", {}, date.toLocaleString([], { ...day, hour: "numeric", minute: "2-digit" }));
}

/** @type {WeakMap<Element, { key: unknown, json: string }>} */
const shown = new WeakMap();

/**
 * Shows one child for each item. Keeps the children of unchanged items, so that the focus and a selection stay.
 * @template {{ key: unknown }} Item
 * @param {HTMLElement} parent
 * @param {Item[]} items
 * @param {(item: Item) => HTMLElement} render
 */
export function showItems(parent, items, render) {
  const old = new Map([...parent.children].map((child) => [shown.get(child)?.key, child]));
  const focused = [...old].find(([, child]) => child.contains(document.activeElement));
  const children = items.map((item) => {
    const [kept, json] = [old.get(item.key), JSON.stringify(item)];
    const child = kept && shown.get(kept)?.json === json ? kept : render(item);
    shown.set(child, { key: item.key, json });
    return child;
  });
  const wanted = new Set(children);
  for (const child of old.values()) if (!wanted.has(child)) child.remove();
  let next = parent.firstElementChild;
  for (const child of children) {
    if (child === next) next = child.nextElementSibling;
    else parent.insertBefore(child, next);
  }
  if (!focused || parent.contains(document.activeElement)) return;
  const successor = children.find((child) => shown.get(child)?.key === focused[0])?.querySelector("a, button");
  /** @type {HTMLElement | null} */ (successor ?? parent.closest("[tabindex], dialog"))?.focus();
}

/**
 * Returns an event handler that runs `work`, and shows its error in the dialog of the button or form.
 * @param {() => unknown} work
 */
export const action = (work) => async (/** @type {Event} */ event) => {
  event.preventDefault();
  const alert = /** @type {Element} */ (event.target).closest("dialog")?.querySelector("[role=alert]");
  alert?.replaceChildren();
  try {
    await work();
  } catch (error) {
    if (!alert) throw error;
    alert.textContent = /** @type {Error} */ (error).message;
  }
};

/** Opens a dialog without its last error. */
export function openDialog(/** @type {string} */ id) {
  $(id).querySelector("[role=alert]")?.replaceChildren();
  dialog(id).showModal();
}
