// Finding elements, and updating them in place.

/**
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @param {ParentNode} [parent]
 * @returns {T[]}
 */
export function all(selector, type, parent = document) {
  return [...parent.querySelectorAll(selector)].flatMap((element) => (element instanceof type ? [element] : []));
}

/**
 * Keeps the end of each log and output in view during a change, unless the user has scrolled away from it.
 * @param {() => void} change
 */
export function following(change) {
  const boxes = () => all('[data-follows]', HTMLElement);
  const scrolledAway = boxes().filter((box) => box.scrollHeight - box.scrollTop - box.clientHeight >= 8);
  change();
  for (const box of boxes()) if (!scrolledAway.includes(box)) box.scrollTop = box.scrollHeight;
}

/**
 * Gives `current` the children of `next`. Matching nodes are kept, and with them focus, typed text and selections.
 * An element with `data-scripted` keeps its own children.
 * @param {Node} current
 * @param {Node} next
 */
export function patch(current, next) {
  const unused = [...current.childNodes];
  const children = [...next.childNodes].map((wanted) => {
    const index = unused.findIndex((node) => identity(node) === identity(wanted));
    return index < 0 ? wanted : update(unused.splice(index, 1)[0], wanted);
  });
  unused.forEach((node) => node.remove());
  const focused = document.activeElement;
  children.forEach((node, index) => {
    if (current.childNodes[index] !== node) current.insertBefore(node, current.childNodes[index] ?? null);
  });
  // Moving a node drops its focus.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** @param {Node} node */
function identity(node) {
  return node instanceof HTMLElement ? `${node.nodeName} ${node.dataset.key ?? node.id}` : node.nodeName;
}

/**
 * @param {ChildNode} node
 * @param {ChildNode} wanted
 */
function update(node, wanted) {
  if (!(node instanceof Element && wanted instanceof Element)) {
    if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return node;
  }
  for (const name of node.getAttributeNames()) {
    if (name !== 'open' && !wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  if (node instanceof HTMLTemplateElement && wanted instanceof HTMLTemplateElement) node.content.replaceChildren(wanted.content);
  else if (!node.hasAttribute('data-scripted')) patch(node, wanted);
  return node;
}
