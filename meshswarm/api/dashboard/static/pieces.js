// Bring elements of the page up to date in place, so that focus, selection and scrolling stay.

/** Give each element of this HTML to the element of the page with the same id.
 *  `<template data-same="ID">` stands for an element as it is. `data-keep` protects children,
 *  and `data-open` keeps details open that the user has unfolded. */
export function putPieces(html) {
  const parsed = document.createElement("template");
  parsed.innerHTML = html;
  for (const known of parsed.content.querySelectorAll("template[data-same]")) {
    known.replaceWith(document.getElementById(known.dataset.same)?.cloneNode(true) ?? "");
  }
  const focused = document.activeElement;
  for (const piece of [...parsed.content.children]) {
    const present = document.getElementById(piece.id);
    if (present) update(present, piece);
  }
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
  document.dispatchEvent(new Event("pieces"));
}

function update(present, wanted) {
  if (present.nodeType !== Node.ELEMENT_NODE) {
    if (present.nodeValue !== wanted.nodeValue) present.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of present.getAttributeNames()) {
    const isUsers = name === "open" && present.hasAttribute("data-open");
    if (!wanted.hasAttribute(name) && !isUsers) present.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  }
  if (!present.hasAttribute("data-keep")) updateChildren(present, wanted);
}

/** Children with ids keep their elements. The others are matched in their order. */
function updateChildren(parent, wanted) {
  const children = [...parent.childNodes];
  const byId = new Map(children.filter((child) => child.id).map((child) => [child.id, child]));
  const nameless = children.filter((child) => !child.id).reverse();
  const next = [...wanted.childNodes].map((child) => {
    const match = child.id ? byId.get(child.id) : nameless.pop();
    if (match?.nodeName !== child.nodeName) return child;
    update(match, child);
    return match;
  });
  // A row under the pointer keeps its place, so that no click hits the button of another row.
  const held = next.find((child) => child.id && child.matches("tr:hover"));
  if (!held) return arrange(parent, next);
  const meanwhile = next.filter((child) => child !== held);
  meanwhile.splice(children.indexOf(held), 0, held);
  arrange(parent, meanwhile);
  held.onpointerleave = () => {
    if (orders.get(parent) === meanwhile) arrange(parent, next);
  };
}

const orders = new WeakMap();

function arrange(parent, order) {
  orders.set(parent, order);
  const kept = new Set(order);
  for (const child of [...parent.childNodes]) if (!kept.has(child)) child.remove();
  let place = parent.firstChild;
  for (const child of order) {
    if (child === place) place = place.nextSibling;
    else parent.insertBefore(child, place);
  }
}
