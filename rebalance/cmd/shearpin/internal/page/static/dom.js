// Builds and updates elements. Every string becomes a text node, so no name is ever read as markup.

export const $ = (id) => document.getElementById(id);

// h makes an element: h("td.bad", {title}, "text", [more]). Children that are false, null or "" are left out.
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(" ").trim();
  const attributes = rest[0]?.constructor === Object ? rest.shift() : {};
  for (const [name, value] of Object.entries(attributes)) set(element, name, value);
  element.append(...present(rest));
  return element;
}

const present = (children) => children.flat(Infinity).filter((child) => child || child === 0);

function set(element, name, value) {
  if (name === "style") element.style.cssText = value; // the policy forbids the attribute
  else element.setAttribute(name, value);
}

// show makes a parent look as if it had these children. What is the same stays in place, with its focus, selection and scroll position.
export function show(parent, ...children) {
  const wanted = present(children).map((child) => (child instanceof Node ? child : new Text(child)));
  const old = [...parent.childNodes];
  wanted.forEach((next, i) => {
    const now = old[i];
    if (!now) parent.append(next);
    else if (now.nodeName !== next.nodeName) now.replaceWith(next);
    else if (now instanceof Text) now.data === next.data || (now.data = next.data);
    else update(now, next);
  });
  old.slice(wanted.length).forEach((node) => node.remove());
}

function update(now, next) {
  for (const name of now.getAttributeNames()) if (!next.hasAttribute(name)) now.removeAttribute(name);
  for (const { name, value } of next.attributes) if (now.getAttribute(name) !== value) set(now, name, value);
  show(now, [...next.childNodes]);
}

// Folds remembers what the reader has opened or closed, which no update may undo.
export class Folds {
  #chosen = new Map();

  // redraw is called after each click on a button inside parent.
  constructor(parent, redraw) {
    parent.addEventListener("click", ({ target }) => {
      const button = target.closest("[data-fold]");
      if (!button) return;
      this.#chosen.set(button.dataset.fold, button.getAttribute("aria-expanded") !== "true");
      redraw();
    });
  }

  isOpen(key, byDefault) {
    return this.#chosen.get(key) ?? byDefault;
  }

  button(key, open, ...label) {
    return h("button.fold", { "data-fold": key, "aria-expanded": open }, label);
  }
}

// name keeps a name that is written from right to left from reordering the text around it.
export const name = (text) => h("bdi", text || "–");

// causes shows an error layer by layer, outermost first.
export const causes = (layers) =>
  layers?.length > 0 && h("ol.causes", layers.map((layer, i) => h("li", i > 0 && h("span.muted", "because "), layer)));

// confirmations has the label of each command's button for a moment after a click, so that no update undoes it.
const confirmations = new Map();
const confirmationTime = 3000;
const copyLabel = (command) => confirmations.get(command) ?? "Copy";

// copy copies the command beside a button. Without TLS there is no clipboard, and selecting the command has to do.
export async function copy(button) {
  const code = button.previousElementSibling;
  const command = code.textContent;
  getSelection().selectAllChildren(code);
  const isCopied = await navigator.clipboard?.writeText(command).then(() => true, () => false);
  confirmations.set(command, isCopied ? "Copied" : "Selected");
  show(button, copyLabel(command));
  setTimeout(() => {
    confirmations.delete(command);
    show(button, copyLabel(code.textContent));
  }, confirmationTime);
}

export const remedies = (all) =>
  all?.length > 0 &&
  h("ul.remedies", all.map(({ text, command }) =>
    h("li", h("p", text, command ? ":" : "."),
      command && h("div.command", h("code", command), h("button", { "data-copy": "", "aria-label": `Copy ${command}`, "aria-live": "polite" }, copyLabel(command))))));
