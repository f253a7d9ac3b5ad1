// @ts-nocheck
// Elements of the page. Text from the API becomes text nodes and attributes, never markup.

const SVG = ['svg', 'path', 'line'];
const canChange = document.documentElement.dataset.mode === 'read-write';

/** @typedef {Node | string | false | null | undefined | ContentList} Content */
/** @typedef {ArrayLike<Content>} ContentList */

/**
 * Creates an element: h('a.name', { href }, 'text', ...).
 * @param {string} tag
 * @param {object | null} [attributes]
 * @param {...Content} children
 * @returns {Element}
 */
function h(tag, attributes, ...children) {
  const [name, ...classes] = tag.split('.');
  const isSvg = SVG.includes(name);
  const node = isSvg ? document.createElementNS('http://www.w3.org/2000/svg', name) : document.createElement(name);
  if (classes.length) node.setAttribute('class', classes.join(' '));
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (value == null || value === false) continue;
    if (key === 'style') Object.entries(value).forEach(([name, text]) => node.style.setProperty(name, text));
    else if (key.startsWith('on')) node[key] = value;
    else node.setAttribute(key, value === true ? '' : value);
  }
  for (const child of children.flat(9)) if (child != null && child !== false) node.append(child);
  return node;
}

// Makes `old` equal to `fresh` and keeps its elements, so that focus and selection stay.
function morph(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // Details that the user has opened stay open.
  const isGone = (name) => !['style', 'open'].includes(name) && !fresh.hasAttribute(name);
  for (const { name } of [...old.attributes]) if (isGone(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (name !== 'style' && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old.style.cssText !== fresh.style.cssText) old.style.cssText = fresh.style.cssText;
  for (const event of ['onclick', 'onpointermove', 'onpointerleave']) old[event] = fresh[event];
  morphChildren(old, [...fresh.childNodes]);
}

// Returns what a node stands for. A link, or an element with a `data-key`, is never reused for another subject.
function identity(node) {
  return `${node.nodeName} ${node.dataset?.key ?? node.getAttribute?.('href') ?? ''}`;
}

function morphChildren(parent, fresh) {
  const unused = Map.groupBy([...parent.childNodes].reverse(), identity);
  const wanted = fresh.map((node) => {
    const old = unused.get(identity(node))?.pop();
    if (old) morph(old, node);
    return old ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  arrange(parent, wanted);
}

// Puts the children in this order. The one with the focus stays in place, because moving it would drop the focus.
function arrange(parent, wanted) {
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

// Shows these elements in the place with this id.
function show(id, ...children) {
  morphChildren(document.getElementById(id), [...h('div', null, ...children).childNodes]);
}

// Returns a paragraph in which `flags` keep their form.
function paragraph(text, tag = 'p') {
  return h(tag, null, text.split('`').map((part, at) => at % 2 ? h('code.flag', null, part) : part));
}

// Returns the name of a key with its parts in their order. A part in a right-to-left script would otherwise swap places
// with its neighbours.
function orderedName(key) {
  const name = nameOf(key);
  if (PRINTABLE_ASCII.test(name)) return name;
  return name.split('/').flatMap((part, at) => [at > 0 && '/', h('bdi', { dir: 'ltr' }, part)]);
}

function title(text, ...more) {
  return h('div.title', null, h('h2', null, text), ...more);
}

// Shows a command with a button that copies it. The clipboard's newer interface needs HTTPS.
function copyable(text) {
  const copy = ({ currentTarget: button }) => {
    getSelection().selectAllChildren(button.previousSibling);
    document.execCommand('copy');
    button.textContent = 'Copied';
    setTimeout(() => { button.textContent = 'Copy'; }, 1500);
  };
  return h('div.command', null, h('code', null, text), h('button', { type: 'button', onclick: copy }, 'Copy'));
}

// Returns the button at the end of a list or a text that goes on.
function moreButton(text, onclick) {
  return h('button.more', { type: 'button', 'data-key': 'more', onclick }, text);
}
