// Builds and updates nodes without parsing markup, so that text stays text and Trusted Types need no policy.
import { printable } from '../encoding/printable.js';

export type Child = Node | string | false | undefined;
type Attributes = Record<string, string | ((event: Event) => void)>;

const SVG_TAGS = ['svg', 'path'];

export function h(tag: string, attributes: Attributes, ...children: Child[]): Element {
  const element = SVG_TAGS.includes(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'string') element.setAttribute(name, value);
    else Reflect.set(element, name, value);
  }
  element.append(...children.map(toNode));
  return element;
}

/** Text from the server or a user, isolated so that its direction cannot affect the sentence around it. */
export function untrusted(text: string, attributes: Attributes = {}): Element {
  return h('bdi', attributes, printable(text));
}

/**
 * Makes the children of `parent` look like `children`. A node stays if its position, tag and `data-key` do, so that the
 * focus survives, and live regions announce only what has changed.
 */
export function patch(parent: Node, children: Child[]): void {
  children.map(toNode).forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.appendChild(node);
    else if (old.nodeName !== node.nodeName || keyOf(old) !== keyOf(node)) old.replaceWith(node);
    else if (old instanceof Element) update(old as HTMLElement, node as HTMLElement);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

function update(old: HTMLElement, wanted: HTMLElement): void {
  for (const name of old.getAttributeNames()) {
    // The user opens and closes a <details>.
    if (name !== 'open' && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  old.onclick = wanted.onclick;
  patch(old, [...wanted.childNodes]);
}

function keyOf(node: Node): string | undefined {
  return (node as Partial<HTMLElement>).dataset?.key;
}

/** An absent child keeps its position. */
function toNode(child: Child): Node {
  return typeof child === 'object' ? child : new Text(child || '');
}
