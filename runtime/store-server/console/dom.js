// Builds and updates elements. A string always becomes a text node, so a key or value cannot become markup.

const SVG_TAGS = new Set(["svg", "g", "path", "circle", "line", "text"]);
const HANDLERS = ["onclick", "onsubmit", "onchange", "onpointermove", "onpointerleave"];

/** `h("a.button", { href }, "Edit")`. Attributes are optional. Children may be nested lists; `false` is left out. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (isPresent(value)) setAttribute(element, name, value === true ? "" : value);
  }
  element.classList.add(...classes);
  element.append(...children.flat(Infinity).filter(isPresent));
  return element;
}

function isPresent(value) {
  return value !== undefined && value !== null && value !== false;
}

function setAttribute(element, name, value) {
  // The content security policy forbids the attribute `style`, but not the property.
  if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

/** Gives `parent` these children. Elements are reused, so focus, selection and typed text survive a refresh. */
export function patch(parent, ...children) {
  patchChildren(parent, h("div", children));
}

function patchChildren(parent, model) {
  const wanted = [...model.childNodes];
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  wanted.forEach((next, position) => {
    const current = parent.childNodes[position];
    if (!current) parent.append(next);
    else if (current.nodeName !== next.nodeName || current.id !== next.id) current.replaceWith(next);
    else if (current instanceof Element) patchElement(current, next);
    else if (current.data !== next.data) current.data = next.data;
  });
}

function patchElement(current, next) {
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) setAttribute(current, name, value);
  }
  for (const name of HANDLERS) current[name] = next[name];
  patchChildren(current, next);
}
