// @ts-nocheck
// The keys below a prefix, as a list and as a treemap.

// The fewest entries that are read of one directory, and the number that is listed at first.
const MIN_ENTRIES = 1000;
const LISTED = 100;
// The most lone directories that the list steps through.
const MAX_STEPS = 16;
// The most keys whose sizes are read again after each change. Larger lists wait for their turn.
const MAX_FOLLOWED_KEYS = 1000;
const DENIED = 'You may not read all these keys. Enter a prefix above that you may read.';

// The prefix in the address, the directory that is shown for it, its entries, and the contents of its largest
// directories. `origin` is the directory from which the user comes, until the new one is shown.
const NOWHERE = { prefix: '', shown: '', entries: [], inner: new Map(), isPartial: false, error: null, listed: LISTED, origin: null };
const place = { ...NOWHERE };

erasers.push(() => {
  Object.assign(place, NOWHERE);
  colours.clear();
  for (const id of ['path', 'map', 'entries']) show(id);
});

const linkOf = ({ name, directory }) => directory ? toPrefix(name) : toKey(name);

// Returns the directories and keys directly below a prefix.
async function entriesOf(prefix, most) {
  const entries = [];
  let reply = { more: true };
  while (reply.more && entries.length < most) {
    const request = { prefix: btoa(prefix), separator: btoa('/'), limit: most, after: reply.lines?.at(-1) };
    reply = await call('varve/space', request);
    entries.push(...reply.lines ?? []);
  }
  const read = ({ name, directory, keys, bytes }) =>
    ({ name: atob(name), directory, keys: Number(keys), bytes: Number(bytes) });
  return { entries: entries.map(read), isPartial: Boolean(reply.more) };
}

// Returns the directory to show for a prefix, with at least `most` of its entries.
async function listingOf(prefix, most) {
  let shown = prefix;
  let found = await entriesOf(prefix, most);
  // A directory with nothing but another one is not worth a step.
  for (let steps = 0; steps < MAX_STEPS && found.entries.length === 1 && found.entries[0].directory; steps += 1) {
    shown = found.entries[0].name;
    found = await entriesOf(shown, most);
  }
  // Most keys begin with a slash, which tells nothing either.
  const root = found.entries.findIndex(({ name, directory }) => directory && name === '/');
  if (root < 0) return { shown, ...found };
  const below = await entriesOf('/', most);
  const entries = [found.entries.slice(0, root), below.entries, found.entries.slice(root + 1)].flat();
  return { shown, entries, isPartial: found.isPartial || below.isPartial };
}

async function loadKeys() {
  const { prefix, listed } = place;
  try {
    const found = await listingOf(prefix, Math.max(MIN_ENTRIES, listed));
    const total = sum(found.entries.map(({ bytes }) => bytes));
    const large = found.entries.filter(({ directory, bytes }) => directory && bytes > total / 20);
    const inner = await Promise.all(large.slice(0, 12).map(async ({ name }) => [name, (await entriesOf(name, 60)).entries]));
    showPlace(prefix, { ...found, inner: new Map(inner), error: null });
  } catch (error) {
    // The list stays during an outage, and with it the scroll position and the focus.
    const stays = place.origin === null && !isRefusal(error, 'permission denied');
    showPlace(prefix, stays ? { error } : { shown: prefix, entries: [], inner: new Map(), isPartial: false, error });
  }
}

const reloadKeys = coalesced(loadKeys);

function noticeChangedKeys() {
  if (sum(place.entries.map(({ keys }) => keys)) <= MAX_FOLLOWED_KEYS) reloadKeys();
}

function enterPrefix(prefix) {
  Object.assign(place, { prefix, listed: LISTED, origin: place.shown });
  loadKeys();
}

// Shows what was found at a prefix, unless another one was chosen meanwhile.
function showPlace(prefix, found) {
  if (prefix !== place.prefix) return;
  const { origin } = place;
  const hadFocus = document.activeElement?.matches('#keys :is(a, button)');
  Object.assign(place, found, { origin: null });
  if (origin === null) showKeys();
  else arrive(origin, hadFocus);
}

// Shows a new directory from its top, or at the entry from which the user has come up.
function arrive(origin, takesFocus) {
  const at = Math.max(place.entries.findIndex(({ name, directory }) => directory && origin.startsWith(name)), 0);
  place.listed = Math.max(LISTED, at + 1);
  showKeys();
  const list = document.getElementById('entries');
  const entry = list.querySelectorAll('.entry')[at];
  list.scrollTop = at && entry.offsetTop - list.clientHeight / 2;
  if (takesFocus) (entry ?? list).focus({ preventScroll: true });
}

function showPath() {
  // The first slash belongs to the first directory.
  const parts = place.shown.match(/^\/?[^/]*\/?|[^/]*\/|[^/]+/g).filter(Boolean);
  show('path', h('a', { href: toPrefix('') }, 'All'),
    parts.map((part, at) => h('a', { href: toPrefix(parts.slice(0, at + 1).join('')) }, nameOf(part))));
}

function showMoreKeys() {
  place.listed *= 2;
  showKeys();
  if (place.isPartial) reloadKeys();
}

function showKeys() {
  const { shown, entries, error, isPartial, listed } = place;
  document.getElementById('keys').classList.toggle('empty', !entries.length);
  showPath();
  showMap();
  const most = entries.reduce((most, { bytes }) => Math.max(most, bytes), 0);
  const row = (entry) => h('a.entry', { href: linkOf(entry), title: nameOf(entry.name) },
    h('span.bar', { style: { width: `${100 * entry.bytes / most}%` } }),
    h(`span.name${entry.directory ? '.directory' : ''}`, null, nameOf(entry.name.slice(directoryOf(shown).length)) || '(this key)'),
    h('span.soft', null, entry.directory && whole(entry.keys)),
    h('span.size', null, size(entry.bytes)));
  show('entries',
    error && failure(error, DENIED),
    !error && !entries.length && [
      h('p.soft', null, shown ? 'No keys here. This would write one:' : 'There are no keys yet. Write the first one, and it appears here:'),
      copyable(command('put', ...operands(`${shown}greeting`, 'hello'))),
    ],
    entries.slice(0, listed).map(row),
    isPartial && h('p.soft', null, `The map has only the first ${whole(entries.length)} entries.`),
    (isPartial || entries.length > listed) && moreButton(`Show more of ${isPartial ? 'over ' : ''}${whole(entries.length)}`, showMoreKeys),
    changeButton('New key…', () => creation(shown)));
}

// The colours of the top-level boxes, in the order in which they appeared.
const colours = new Map();

function showMap() {
  const map = document.getElementById('map');
  const box = { x: 0, y: 0, w: map.clientWidth, h: map.clientHeight };
  const cell = ({ item, x, y, w, h: height }, colour, children) => {
    const style = { left: `${x}px`, top: `${y}px`, width: `${w}px`, height: `${height}px`, '--colour': colour };
    const hint = `${nameOf(item.name)}\n${size(item.bytes)}, ${counted(item.keys, 'key')}`;
    const hasText = w > 44 && height > 20;
    return h(`a.cell${children ? '.outer' : ''}`, { href: linkOf(item), style, title: hint, 'aria-label': hint, tabindex: hasText ? 0 : -1 },
      hasText && h('span.name', null, nameOf(item.name.slice(item.from))),
      hasText && (children ? w > 130 : w > 62 && height > 38) && h('span.size', null, size(item.bytes)));
  };
  const from = directoryOf(place.shown).length;
  show('map', divide(place.entries.map((entry) => ({ ...entry, from })), box).map((outer) => {
    const { item, x, y, w, h: height } = outer;
    if (!colours.has(item.name)) colours.set(item.name, colours.size % 8);
    const colour = `var(--stratum-${colours.get(item.name)})`;
    const inner = place.inner.get(item.name) ?? [];
    if (inner.length < 2 || w < 60 || height < 60) return cell(outer, colour);
    const others = item.bytes - sum(inner.map(({ bytes }) => bytes));
    if (others > item.bytes / 3) return cell(outer, colour);
    const all = inner.map((entry) => ({ ...entry, from: item.name.length }));
    if (others > 0) all.push({ ...item, from: item.name.length, bytes: others });
    const room = { x: x + 3, y: y + 22, w: w - 7, h: height - 26 };
    return [cell(outer, colour, true), divide(all, room).map((box) => cell(box, colour))];
  }));
}
