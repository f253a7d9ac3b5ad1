// The card of live changes. It follows the prefix in the address, and has a row for each gap.

/** The most changes that the page keeps, and the number that it lists at first. */
const MAX_CHANGES = 1000;
const LISTED_CHANGES = 100;
/** The most bytes of a value in a row. */
const PREVIEW_BYTES = 300;

/**
 * @typedef {{ time: number, isDeletion: boolean, key: string, revision: number, value: string }} Change
 *
 * @typedef {object} Feed
 * @property {string} prefix
 * @property {Watch} watch
 * @property {((Change | Gap) & { serial: number })[]} rows The newest is first.
 * @property {number} count The number of rows so far, including those that are no longer kept.
 * @property {number} first The revision of the first change.
 * @property {number} listed
 * @property {boolean} isConnected
 * @property {unknown} error
 */

/** @type {Feed | null} */
let feed = null;

erasers.push(() => {
  feed = null;
  show('changes');
});

const showChangesSoon = coalesced(showChanges);

/** @param {string} prefix */
function follow(prefix) {
  feed?.watch.close();
  // Beginning at the revision on the page covers the time until the node answers.
  const first = load ? Number(load.header.revision ?? -1) + 1 : 0;
  const watch = new Watch(prefix || '\0', endOf(prefix), first, {
    connected: () => updateFeed({ isConnected: true, error: null }),
    changed: addChanges,
    missed: (gap) => addRows([gap], 1),
    failed: (error) => updateFeed(isRefusal(error, 'permission denied') ? { error, rows: [], count: 0 } : { error }),
  });
  feed = { prefix, watch, rows: [], count: 0, first: 0, listed: LISTED_CHANGES, isConnected: false, error: null };
  showChanges();
}

/** @param {Partial<Feed>} fields */
function updateFeed(fields) {
  if (feed) Object.assign(feed, fields);
  showChangesSoon();
}

/** @param {WatchEvent[]} events */
function addChanges(events) {
  const time = Date.now();
  // One byte more than the preview tells whether the value goes on. Four characters of base64 hold three bytes.
  const start = (/** @type {string} */ value) => atob(value.slice(0, 4 * Math.ceil((PREVIEW_BYTES + 1) / 3)));
  const changes = events.slice(-MAX_CHANGES).map(({ type, kv }) => ({
    time,
    isDeletion: type === 'DELETE',
    key: atob(kv.key),
    revision: Number(kv.mod_revision),
    value: preview(start(kv.value ?? ''), PREVIEW_BYTES),
  }));
  if (feed) feed.first ||= Number(events[0].kv.mod_revision);
  addRows(changes, events.length);
  noticeChangedKeys();
}

/**
 * @param {(Change | Gap)[]} rows The last of `count` new rows.
 * @param {number} count
 */
function addRows(rows, count) {
  if (!feed) return;
  const { count: earlier } = feed;
  const numbered = rows.map((row, at) => ({ ...row, serial: earlier + at })).reverse();
  updateFeed({ rows: [...numbered, ...feed.rows].slice(0, MAX_CHANGES), count: earlier + count });
}

/** @param {Change & { serial: number }} change */
function changeRow({ serial, time, isDeletion, key, revision, value }) {
  return h('a.change', { href: toKey(key), 'data-key': serial },
    h('time', null, new Date(time).toLocaleTimeString('en-GB')),
    h(`span.kind.${isDeletion ? 'bad' : 'good'}`, null, isDeletion ? 'delete' : 'put'),
    h('span.name', { title: nameOf(key) }, orderedName(key)),
    h('span.soft.value', null, value),
    h('span.soft.revision', null, whole(revision)));
}

/** @param {Gap & { serial: number }} gap */
function gapRow({ serial, cause, first, last }) {
  const revisions = first === last ? `revision ${whole(first)}` : `revisions ${whole(first)} to ${whole(last)}`;
  const texts = {
    skipped: `Too many to show all: changes of ${revisions} are left out.`,
    compacted: `Changes of ${revisions} may be missing: the history was compacted before the page could read them.`,
    replaced: 'The store was restored or replaced. The changes below belong to its former history.',
  };
  return h('p.gap', { 'data-key': serial }, texts[cause]);
}

/**
 * Returns the way on from the last listed row, if there are older ones.
 * @param {Feed} feed
 */
function olderChanges({ prefix, rows, count, first, listed }) {
  if (rows.length > listed) return moreButton('Show older changes', () => updateFeed({ listed: 2 * listed }));
  return count > rows.length && [
    h('p.gap', null, `The page keeps the last ${whole(MAX_CHANGES)} changes. This prints the older ones too:`),
    copyable(command('watch', '--prefix', `--rev=${first}`, ...operands(prefix))),
  ];
}

function showChanges() {
  if (!feed) return;
  const { prefix, rows, listed, isConnected, error } = feed;
  show('changes', title('Live changes', h('span.soft.mono', null, orderedName(prefix))),
    Boolean(error) && failure(error, DENIED),
    !error && !rows.length && h('p.soft', null, isConnected ? 'New changes appear here.' : 'Connecting…'),
    h('div.list', { 'data-key': `changes of ${prefix}` },
      rows.slice(0, listed).map((row) => 'cause' in row ? gapRow(row) : changeRow(row)),
      olderChanges(feed)));
}
