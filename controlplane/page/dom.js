// Describes elements as values, and changes the document to match. Unchanged elements stay, so an update disturbs neither
// focus nor selection. Strings only ever become text.

/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Props */
/** @typedef {{tag: string, props: Props, children: Child[]}} Tag */
/** @typedef {Tag | Element | string | number | false | null | undefined | Children} Child */
/** @typedef {Child[]} Children */

/** @type {WeakMap<Node, Tag>} The description that each element was last given. */
const described = new WeakMap();

/**
 * Describes an element. `tag` may have classes, as `a.chip.good`. The prop `key` identifies it among its siblings.
 * A prop such as `.value` sets that property, which the user can change too.
 * @param {string} tag @param {Props} [props] @param {Children} children @returns {Tag}
 */
export function h(tag, props = {}, ...children) {
  const [name, ...classes] = tag.split('.');
  return { tag: name, props: classes.length ? { ...props, class: classes.join(' ').trim() } : props, children };
}

/** Makes `children` the content of `parent`. Elements among them are placed as they are.
 * @param {Element} parent @param {Child} children */
export function patch(parent, children) {
  const wanted = flat(children, []);
  /** @type {Map<unknown, ChildNode>} */
  const old = new Map();
  const identity = identities();
  for (const node of parent.childNodes) old.set(identity(node instanceof Text ? '' : described.get(node) ?? node), node);
  const wantedIdentity = identities();
  const nodes = wanted.map((child) => {
    const id = wantedIdentity(child);
    const found = old.get(id);
    old.delete(id);
    return child instanceof Element ? child : update(found, child);
  });
  for (const node of old.values()) node.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Child} child @param {(Tag | Element | string)[]} into */
function flat(child, into) {
  if (Array.isArray(child)) for (const inner of child) flat(inner, into);
  else if (typeof child === 'number') into.push(String(child));
  else if (child) into.push(child);
  return into;
}

/** Returns a function that names siblings in turn: by their tag and key, and by their number among equal ones. */
function identities() {
  const counts = new Map();
  return (/** @type {Tag | Node | string} */ child) => {
    if (child instanceof Node) return child;
    const kind = typeof child === 'string' ? '' : `${child.tag} ${child.props.key ?? ''}`;
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
    return `${kind} ${counts.get(kind)}`;
  };
}

/** @param {ChildNode | undefined} found @param {Tag | string} child @returns {ChildNode} */
function update(found, child) {
  if (typeof child === 'string') {
    if (found && found.nodeValue !== child) found.nodeValue = child;
    return found ?? new Text(child);
  }
  const element = /** @type {HTMLElement} */ (found ?? document.createElement(child.tag));
  const before = described.get(element)?.props ?? {};
  for (const name in { ...before, ...child.props }) {
    const value = child.props[name];
    if (value === before[name] || name === 'key' || name.startsWith('.')) continue;
    if (name.startsWith('on')) Reflect.set(element, name, value);
    else if (name.startsWith('--')) element.style.setProperty(name, String(value ?? ''));
    else if (value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : String(value));
  }
  described.set(element, child);
  if (child.children.length || element.firstChild) patch(element, child.children);
  // The value of a select needs its options.
  for (const name of ['value', 'checked']) {
    const value = child.props[`.${name}`];
    if (value !== undefined && Reflect.get(element, name) !== value) Reflect.set(element, name, value);
  }
  return element;
}

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}
