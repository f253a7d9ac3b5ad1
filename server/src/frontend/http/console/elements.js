// Elements of the page. Text from the API becomes text nodes and attributes, never markup.

const SVG = ['svg', 'path', 'line'];
const canChange = document.documentElement.dataset.mode === 'read-write';

// Creates an element: h('a.name', { href }, 'text', ...).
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
  node.append(...children.flat(9).filter((child) => child != null && child !== false));
  return node;
}

// Makes `old` equal to `fresh` and keeps its elements, so that focus and selection stay.
function morph(old, fresh) {
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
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

function morphChildren(parent, fresh) {
  const old = [...parent.childNodes];
  fresh.forEach((node, at) => at < old.length ? morph(old[at], node) : parent.append(node));
  old.slice(fresh.length).forEach((node) => node.remove());
}

// Shows these elements in the place with this id.
function show(id, ...children) {
  morphChildren(document.getElementById(id), [...h('div', null, ...children).childNodes]);
}

// Returns a paragraph in which `flags` keep their form.
function paragraph(text) {
  return h('p', null, text.split('`').map((part, at) => at % 2 ? h('code.flag', null, part) : part));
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

// Returns a button for a change, or nothing in a console that only reads.
function changeButton(text, question) {
  return canChange && h('button', { type: 'button', onclick: () => ask(question()) }, text);
}

// Asks before a change. `inputs` are elements of a form, `toCommand` returns the equivalent command,
// and `run` makes the change.
function ask({ heading, text, action, inputs = [], toCommand, run }) {
  const dialog = document.getElementById('question');
  const problem = h('p.bad', { role: 'alert' });
  const place = h('div', null, copyable(toCommand()));
  const confirm = async (event) => {
    event.preventDefault();
    try {
      await run();
      dialog.close();
      refresh();
    } catch (error) {
      problem.textContent = explained(error);
    }
  };
  const buttons = h('div.buttons', null,
    h('button', { type: 'button', autofocus: !inputs.some((input) => input.control), onclick: () => dialog.close() }, 'Cancel'),
    h('button.main', null, action));
  dialog.replaceChildren(h('form', { onsubmit: confirm, oninput: () => place.replaceChildren(copyable(toCommand())) },
    h('h2', null, heading), text && paragraph(text), inputs,
    h('p.soft', null, 'The same on the command line:'), place, problem, buttons));
  dialog.showModal();
}
