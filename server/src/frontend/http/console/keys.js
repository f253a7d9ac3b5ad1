// Keys by prefix, their versions, their changes, and leases.

// The prefix that is shown, its entries, and the contents of its largest directories.
const place = { prefix: '', shown: '', entries: [], inner: new Map(), isPartial: false, error: null };
// The most entries that are read of one directory, and that are listed at first.
const MAX_ENTRIES = 1000;
const LISTED = 100;
let listed = LISTED;
// The most characters of a value that are shown.
const MAX_SHOWN = 200_000;
const DENIED = 'You may not read all these keys. Enter a prefix above that you may read.';

const toPrefix = (prefix) => `#prefix=${encodeURIComponent(prefix)}`;
const toKey = (key) => `#key=${encodeURIComponent(key)}`;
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

async function loadKeys() {
  const { prefix } = place;
  try {
    let [shown, found] = [prefix, await entriesOf(prefix, MAX_ENTRIES)];
    // A directory with nothing but another one is not worth a step.
    while (found.entries.length === 1 && found.entries[0].directory) {
      shown = found.entries[0].name;
      found = await entriesOf(shown, MAX_ENTRIES);
    }
    // Most keys begin with a slash, which tells nothing either.
    const root = found.entries.findIndex(({ name }) => name === '/');
    if (root >= 0) found.entries.splice(root, 1, ...(await entriesOf('/', MAX_ENTRIES)).entries);
    const total = sum(found.entries.map(({ bytes }) => bytes));
    const large = found.entries.filter(({ directory, bytes }) => directory && bytes > total / 20);
    const inner = await Promise.all(large.slice(0, 12).map(async ({ name }) => [name, (await entriesOf(name, 60)).entries]));
    showPlace(prefix, { shown, ...found, inner: new Map(inner), error: null });
  } catch (error) {
    showPlace(prefix, { shown: prefix, entries: [], inner: new Map(), error: explained(error, DENIED) });
  }
}

// Shows what was found at a prefix, unless another one was chosen meanwhile.
function showPlace(prefix, found) {
  if (prefix !== place.prefix) return;
  if (found.shown !== place.shown || !feed.end) follow(found.shown);
  Object.assign(place, found);
  showKeys();
}

function showKeys() {
  const parts = place.shown.split(/(?<=\/)/);
  show('path', h('a', { href: toPrefix('') }, 'All'),
    parts.map((part, at) => part !== '' && part !== '/' && h('a', { href: toPrefix(parts.slice(0, at + 1).join('')) }, readable(part))));
  const { entries, error, isPartial } = place;
  document.getElementById('keys').classList.toggle('empty', !entries.length);
  showMap();
  const most = Math.max(...entries.map(({ bytes }) => bytes));
  const row = (entry) => h('a.entry', { href: linkOf(entry) },
    h('span.bar', { style: { width: `${100 * entry.bytes / most}%` } }),
    h(`span.name${entry.directory ? '.directory' : ''}`, null, readable(entry.name.slice(place.shown.length)) || '(this key)'),
    h('span.soft', null, entry.directory && whole(entry.keys)),
    h('span.size', null, size(entry.bytes)));
  show('entries',
    error && h('p.soft', null, error),
    !error && !entries.length && [
      h('p.soft', null, place.shown ? 'No keys here. This would write one:' : 'There are no keys yet. Write the first one, and it appears here:'),
      copyable(command('put', ...operands(`${place.shown}greeting`, 'hello'))),
    ],
    entries.slice(0, listed).map(row),
    entries.length > listed && h('button', { type: 'button', onclick: () => { listed += LISTED; showKeys(); } },
      `Show more of ${whole(entries.length)}`),
    isPartial && h('p.soft', null, `Only the first ${whole(entries.length)} are listed. Enter a longer prefix to see others.`),
    changeButton('New key…', () => editor(place.shown, null)));
}

// The colours of the top-level boxes, in the order in which they appeared.
const colours = new Map();

function showMap() {
  const map = document.getElementById('map');
  const box = { x: 0, y: 0, w: map.clientWidth, h: map.clientHeight };
  const cell = ({ item, x, y, w, h: height }, colour, children) => {
    const style = { left: `${x}px`, top: `${y}px`, width: `${w}px`, height: `${height}px`, '--colour': colour };
    const hint = `${readable(item.name)}\n${size(item.bytes)}, ${counted(item.keys, 'key')}`;
    const hasText = w > 44 && height > 20;
    return h(`a.cell${children ? '.outer' : ''}`, { href: linkOf(item), style, title: hint, 'aria-label': hint, tabindex: hasText ? 0 : -1 },
      hasText && h('span.name', null, readable(item.name.slice(item.from))),
      hasText && (children ? w > 130 : w > 62 && height > 38) && h('span.size', null, size(item.bytes)));
  };
  const from = place.shown.length;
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

// The key in the drawer: its versions, and the revision of the one that is shown (0 for the newest).
const opened = { key: null, versions: [], revision: 0, end: null };

function openKey(key) {
  closeKey();
  Object.assign(opened, { key, versions: [], revision: 0 });
  const drawer = document.getElementById('drawer');
  if (!drawer.open) drawer.showModal();
  show('key', keyTitle(key));
  loadVersions();
  opened.end = watch(key, '', loadVersions);
}

function closeKey() {
  opened.end?.();
  Object.assign(opened, { key: null, end: null });
}

async function loadVersions() {
  const { key } = opened;
  try {
    const { versions = [] } = await call('varve/history', { key: btoa(key), limit: 100 });
    if (key === opened.key) showKey(versions);
  } catch (error) {
    if (key === opened.key) show('key', keyTitle(key), h('p.bad', null, explained(error, 'You may not read this key.')));
  }
}

/**
 * Returns the head of the drawer.
 * @param {string} key
 * @param {...(Element | false)} buttons
 */
function keyTitle(key, ...buttons) {
  const drawer = /** @type {HTMLDialogElement} */ (document.getElementById('drawer'));
  return h('div.title', null, h('h2.mono', null, readable(key)), buttons,
    h('button', { type: 'button', onclick: () => drawer.close() }, 'Close'));
}

function showKey(versions) {
  Object.assign(opened, { versions });
  const { key, revision } = opened;
  const newest = versions[0];
  const at = Math.max(versions.findIndex((version) => version.mod_revision === revision), 0);
  const [text, before] = [at, at + 1].map((index) => indented(readable(atob(versions[index]?.value ?? ''), '\n\t')));
  /** @param {string} value */
  const linesOf = (value) => value.slice(0, MAX_SHOWN).split('\n');
  // A comma at the end of a line is no difference: another line may only follow it now.
  const plain = (line) => line.replace(/,$/, '');
  const earlier = new Set(linesOf(before).map(plain));
  const isNew = (line) => versions[at + 1] && !earlier.has(plain(line));
  const select = (version) => () => {
    opened.revision = version === newest ? 0 : version.mod_revision;
    showKey(versions);
  };
  const row = (version, index) => h('button.version', { type: 'button', onclick: select(version), 'aria-pressed': String(index === at) },
    h('b', null, version.type === 'DELETE' ? 'Deleted' : `Version ${whole(version.version)}`),
    h('span.soft', null, version.time ? `${span(Date.now() / 1000 - version.time)} ago` : ''),
    h('span.soft', null, `revision ${whole(version.mod_revision)}`));
  const lives = newest && newest.type !== 'DELETE';
  const shown = versions[at];
  // The revision that wrote a version may be compacted, so this names its last one.
  const when = at ? [`--rev=${versions[at - 1].mod_revision - 1}`] : [];
  show('key',
    keyTitle(key,
      lives && changeButton('Edit…', () => editor(key, atob(newest.value ?? ''))),
      lives && changeButton('Delete…', () => deletion(key))),
    !newest && h('p.soft', null, 'There is no such key, and none in the history that is kept.'),
    newest && h('div.versions', null, h('nav', { 'aria-label': 'Versions' }, versions.map(row)),
      h('div', null,
        h('p.facts', null, [
          shown.value && size(atob(shown.value).length),
          shown.create_revision && `created at revision ${whole(shown.create_revision)}`,
          shown.lease && `lease ${idOf(shown.lease)}`,
          shown.time && new Date(shown.time * 1000).toLocaleString('sv'),
        ].filter(Boolean).join(' · ')),
        text.length > MAX_SHOWN && h('div.cut', null,
          h('p', null, `Only the first ${whole(MAX_SHOWN)} characters are shown. This prints the whole value:`),
          copyable(command('get', '--print-value-only', ...when, ...operands(key)))),
        shown.type === 'DELETE'
          ? h('p.soft', null, 'This revision deleted the key.')
          : h('pre', null, linesOf(text).map((line) => h(`span${isNew(line) ? '.new' : ''}`, null, `${line}\n`))),
        copyable(command('history', ...operands(key))))));
}

// Returns the question for a new value. `value` is null for a new key.
function editor(key, value) {
  const isNew = value === null;
  const text = textOf(value ?? '');
  const inputs = [
    h('label', null, 'Key', h('input.mono', { name: 'key', value: readable(key), readonly: !isNew, required: true })),
    h('label', null, 'Value', h('textarea.mono', { name: 'value', rows: 10, spellcheck: 'false', autofocus: !isNew }, text ?? '')),
  ];
  const [keyField, valueField] = inputs.map((label) => label.lastChild);
  const words = () => [isNew ? bytesOf(keyField.value, true) : key, bytesOf(valueField.value)];
  const toCommand = () => {
    const [name, content] = words();
    const flags = isNew ? [] : ['--ignore-lease'];
    if (content.length > 2000) return `${command('put', ...flags, ...operands(name))} < FILE`;
    return command('put', ...flags, ...operands(name, content));
  };
  return {
    heading: isNew ? 'New key' : 'Change this key',
    text: text === null && 'The value is not text. Saving replaces all of it.',
    action: 'Save',
    inputs,
    toCommand,
    run: () => {
      const [name, content] = words().map(btoa);
      return call('kv/put', { key: name, value: content, ignore_lease: !isNew });
    },
  };
}

function deletion(key) {
  return {
    heading: 'Delete this key?',
    inputs: [h('p.mono', null, readable(key))],
    action: 'Delete',
    toCommand: () => command('del', ...operands(key)),
    run: () => call('kv/deleterange', { key: btoa(key) }),
  };
}

// The newest changes below the prefix that is shown.
const feed = { events: [], skippedAt: 0, error: null, end: null };

function follow(prefix) {
  feed.end?.();
  Object.assign(feed, { events: [], skippedAt: 0, error: null });
  const seen = (events, skips) => {
    const time = Date.now();
    const changes = events.map(({ type, kv }) => ({ time, type, key: atob(kv.key), revision: kv.mod_revision, value: atob((kv.value ?? '').slice(0, 400)) }));
    Object.assign(feed, { events: [...changes.reverse(), ...feed.events].slice(0, 100), error: null });
    if (skips) feed.skippedAt = time;
    if (events.length && !place.entries.length) loadKeys();
  };
  const failed = (error) => { feed.error = explained(error, 'You may not read all these keys.'); };
  feed.end = watch(prefix || '\0', endOf(prefix), seen, failed);
}

function showChanges() {
  const { events, skippedAt, error } = feed;
  const row = ({ time, type, key, revision, value }) => h('a.change', { href: toKey(key) },
    h('time', null, new Date(time).toLocaleTimeString('en-GB')),
    h(`span.kind.${type === 'DELETE' ? 'bad' : 'good'}`, null, type === 'DELETE' ? 'delete' : 'put'),
    h('span.name', null, readable(key.slice(place.shown.length)) || readable(key)),
    h('span.soft.value', null, readable(value)),
    h('span.soft.revision', null, whole(revision)));
  show('changes', title('Live changes', h('span.soft.mono', null, readable(place.shown)), h('span.space'),
    Date.now() - skippedAt < 3000 && h('span.soft', null, 'Too many to show all')),
  error && h('p.soft', null, error),
  !error && !events.length && h('p.soft', null, 'New changes appear here.'),
  h('div.list', null, events.map(row)));
}

// The keys of leases that were seen.
const leaseKeys = new Map();

async function loadLeases() {
  const most = 12;
  try {
    const { leases = [] } = await call('lease/leases');
    const rows = [];
    for (const { ID } of leases.slice(0, most)) {
      const lease = await call('lease/timetolive', { ID, keys: !leaseKeys.has(ID) });
      if (lease.keys) leaseKeys.set(ID, lease.keys.map(atob));
      if (lease.grantedTTL) rows.push({ ID, left: Number(lease.TTL ?? 0), granted: Number(lease.grantedTTL), keys: leaseKeys.get(ID) ?? [] });
    }
    if (leaseKeys.size > 1000) leaseKeys.clear();
    showLeases(rows, leases.length);
  } catch (error) {
    show('leases', title('Leases'), h('p.soft', null, explained(error)));
  }
}

function showLeases(rows, count) {
  const revoke = (id) => () => ({
    heading: 'Revoke this lease?',
    text: 'Its keys are deleted at once.',
    action: 'Revoke',
    toCommand: () => command('lease', 'revoke', idOf(id)),
    run: () => call('lease/revoke', { ID: id }),
  });
  const row = ({ ID, left, granted, keys }) => h('div.lease', null,
    h('span.ring', { style: { '--part': `${100 * left / granted}%` } }),
    h('span.name', null, keys.length ? h('a', { href: toKey(keys[0]) }, readable(keys[0])) : 'no keys',
      keys.length > 1 && h('span.soft', null, ` + ${whole(keys.length - 1)}`)),
    h('span.soft', { title: `Lease ${idOf(ID)}` }, `${span(left)} of ${span(granted)}`),
    changeButton('Revoke…', revoke(ID)));
  show('leases', title('Leases', h('span.soft', null, whole(count)), h('span.space'), rows.length > 1 && h('span.soft', null, 'ending first')),
    !rows.length && h('p.soft', null, 'There are no leases.'),
    h('div.list', null, rows.map(row)));
}
