// Builds elements, and brings those on the page up to date. Strings only ever become text nodes.

export const SVG = 'http://www.w3.org/2000/svg';
const LETTER = '[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]';
const RIGHT_TO_LEFT = new RegExp(`(${LETTER}+(?: ${LETTER}+)*)`, 'u');

export const $ = id => document.getElementById(id);
export const h = (tag, attributes, ...children) => make(document.createElement(tag), attributes, children);
export const s = (tag, attributes, ...children) => make(document.createElementNS(SVG, tag), attributes, children);
export const fill = (id, ...children) => morph($(id), make($(id).cloneNode(false), null, children));
export const link = name => h('a', { href: `?name=${encodeURIComponent(name)}` }, name);

const isPresent = value => value != null && value !== false;
/** Spells out the invisible characters that change the direction of the text after them. */
const withoutControls = text => text.replace(/\p{Bidi_Control}/gu, encodeURIComponent);

function make(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) if (isPresent(value)) node.setAttribute(name, value);
  for (const child of children.flat(Infinity).filter(isPresent)) {
    if (typeof child !== 'string') node.append(child);
    else if (node.namespaceURI === SVG) node.append(withoutControls(child));
    else node.append(...isolated(child));
  }
  return node;
}

/** Keeps right-to-left words apart. Otherwise the browser moves the numbers and punctuation after a name in front of it. */
function isolated(text) {
  const bdi = words => Object.assign(document.createElement('bdi'), { textContent: words });
  return withoutControls(text).split(RIGHT_TO_LEFT).map((part, i) => i % 2 ? bdi(part) : part).filter(Boolean);
}

/** The same for a place that takes no elements, such as the title of the tab. */
export const isolatedText = text => withoutControls(text).split(RIGHT_TO_LEFT).map((part, i) => i % 2 ? `\u2067${part}\u2069` : part).join('');

/** A sentence of the proxy, with code in place of backticks. `word` may replace each of its other words by an element. */
export function sentence(text, word = plain => plain) {
  const words = part => part.split(/([\s,;()"]+|[.:](?=\s|$))/).reduce((all, plain) => {
    const shown = word(plain);
    // Text stays in one piece, so that a run of right-to-left words keeps its order.
    if (typeof shown === 'string' && typeof all.at(-1) === 'string') all[all.length - 1] += shown;
    else all.push(shown);
    return all;
  }, []);
  return text.split(/`([^`]+)`/).map((part, i) => i % 2 ? h('code', null, part) : words(part));
}

/** An element with a key or a target is only ever reused for the same one, so that a focused link never becomes another. */
const identity = node => `${node.nodeName} ${node.dataset?.key ?? node.getAttribute?.('href') ?? ''}`;

/** Makes `old` like `fresh`, and changes only what differs, so that a selection and the focus survive. */
function morph(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return old;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const spare = Map.groupBy([...old.childNodes].reverse(), identity);
  const children = [...fresh.childNodes].map(node => {
    const twin = spare.get(identity(node))?.pop();
    return twin ? morph(twin, node) : node;
  });
  for (const nodes of spare.values()) nodes.forEach(node => node.remove());
  let next = old.firstChild;
  for (const node of children) {
    // An element loses the focus when it is moved, so the others move around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else old.insertBefore(node, next);
  }
  return old;
}
