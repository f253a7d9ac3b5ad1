// The drawer, which shows the versions of one key and follows its changes.

const drawer = /** @type {HTMLDialogElement} */ (document.getElementById('drawer'));

/**
 * @typedef {object} OpenKey
 * @property {string} key
 * @property {string} rev The id of the chosen version, or empty for the newest.
 * @property {number} pages The number of pages of versions that are listed.
 * @property {number} room The most characters of the value that are shown.
 * @property {Watch} watch
 * @property {() => void} reload
 * @property {Versions | null} listed
 * @property {{ version?: Version, older?: Version, newer?: Version, lines: Line[] } | null} chosen
 * @property {unknown} error
 */

/** @type {OpenKey | null} */
let opened = null;

erasers.push(closeKey);

/**
 * @param {string} key
 * @param {string} rev
 */
function openKey(key, rev) {
  if (opened?.key !== key) {
    opened?.watch.close();
    opened = followKey(key);
    show('key');
    showKey();
  }
  opened.rev = rev;
  opened.room = MAX_SHOWN;
  if (!drawer.open) drawer.showModal();
  if (opened.listed) chooseVersion(opened, opened.listed).catch(opened.reload);
  else opened.reload();
}

/**
 * @param {string} key
 * @returns {OpenKey}
 */
function followKey(key) {
  const reload = coalesced(() => loadVersions(own).catch(failed));
  const failed = (/** @type {unknown} */ error) => {
    own.error = error;
    if (isRefusal(error, 'permission denied')) Object.assign(own, { listed: null, chosen: null });
    showKey();
  };
  const watch = new Watch(key, '', 0, { connected: reload, changed: reload, missed: reload, failed });
  /** @type {OpenKey} */
  const own = { key, rev: '', pages: 1, room: MAX_SHOWN, watch, reload, listed: null, chosen: null, error: null };
  return own;
}

function closeKey() {
  opened?.watch.close();
  opened = null;
  drawer.close();
  show('key');
}

/** @param {OpenKey} own */
async function loadVersions(own) {
  if (own !== opened) return;
  own.listed = await readVersions(own.key, 0, (_, pages) => pages >= own.pages);
  own.error = null;
  await chooseVersion(own, own.listed);
}

/**
 * Finds and shows the version that the address names.
 * @param {OpenKey} own
 * @param {Versions} listed
 */
async function chooseVersion(own, listed) {
  const { key, rev, chosen } = own;
  const { version, older, newer } = await findVersion(key, rev || listed.versions[0]?.id, listed);
  if (own !== opened || own.rev !== rev || own.listed !== listed) return;
  const value = version?.value ?? '';
  const isSame = chosen && chosen.version?.value === value && chosen.older?.id === older?.id;
  const lines = isSame ? chosen.lines : comparedLines(value, older && !older.isDeletion ? older.value : value);
  own.chosen = { version, older, newer, lines };
  showKey();
  if (chosen?.version?.id === version?.id) return;
  drawer.querySelector('pre :is(ins, del)')?.scrollIntoView({ block: 'nearest' });
  if (rev) drawer.querySelector('[aria-pressed=true]')?.scrollIntoView({ block: 'nearest', inline: 'nearest' });
}

function showKey() {
  if (!opened) return;
  const { key, listed, error } = opened;
  const newest = listed?.versions[0];
  const isAlive = newest && !newest.isDeletion;
  show('key',
    h('div.title', null, h('h2.mono', null, orderedName(key)),
      isAlive && changeButton('Edit…', () => edit(key, newest)),
      isAlive && changeButton('Delete…', () => deletion(key, newest)),
      h('button', { type: 'button', onclick: () => drawer.close() }, 'Close')),
    Boolean(error) && paragraph(explained(error, 'You may not read this key.'), 'p.bad'),
    listed && !newest && h('p.soft', null, 'There is no such key, and none in the history that is kept.'),
    listed && newest && h('div.versions', null, versionList(opened, listed), h('div', null, versionDetails(opened))));
}

/**
 * @param {OpenKey} own
 * @param {Versions} listed
 */
function versionList(own, { versions, hasOlder }) {
  const chosen = own.chosen?.version;
  const row = (/** @type {Version} */ version) => {
    const choose = () => location.assign(toKey(own.key, version === versions[0] ? '' : version.id));
    const isChosen = version.id === chosen?.id;
    return h('button.version', { type: 'button', 'data-key': version.id, onclick: choose, 'aria-pressed': String(isChosen) },
      h('b', null, version.isDeletion ? 'Deleted' : `Version ${whole(version.number)}`),
      h('span.soft', null, version.time ? `${span(Date.now() / 1000 - version.time)} ago` : ''),
      h('span.soft', null, `revision ${whole(version.revision)}`));
  };
  // Each reload reads all listed pages, so doubling keeps the total cost linear.
  const showOlder = () => {
    own.pages *= 2;
    own.reload();
  };
  return h('nav', { 'aria-label': 'Versions' }, versions.map(row),
    hasOlder && moreButton('Show older versions', showOlder),
    chosen && !versions.some(({ id }) => id === chosen.id) && row(chosen),
    !hasOlder && versions.at(-1)?.number !== 1 && h('p.soft', null, 'Older versions are compacted.'));
}

/** @param {OpenKey} own */
function versionDetails(own) {
  if (!own.chosen) return null;
  const { version, older, lines } = own.chosen;
  if (!version) return h('p.soft', null, 'The history has no such version. It may be compacted. Choose another one.');
  const facts = [
    !version.isDeletion && size(version.value.length),
    !version.isDeletion && older?.isDeletion === false && older.value === version.value && 'same value as before',
    version.created && `created at revision ${whole(version.created)}`,
    version.lease && `lease ${idOf(version.lease)}`,
    version.time && new Date(version.time * 1000).toLocaleString('sv'),
  ];
  const shown = abridged(lines, own.room);
  return [
    h('p.facts', null, facts.filter(Boolean).join(' · ')),
    shown.notice && cutNotice(own, version, shown.notice),
    version.isDeletion
      ? h('p.soft', null, 'This revision deleted the key.')
      : h('pre', { 'data-key': version.id, tabindex: 0 }, valueBlock(shown.lines)),
    copyable(command('history', ...operands(own.key))),
  ];
}

/**
 * @param {OpenKey} own
 * @param {Version} version
 * @param {string} notice
 */
function cutNotice(own, version, notice) {
  const showAll = () => {
    own.room = Infinity;
    showKey();
  };
  // The revision that wrote a version may be compacted, so this names a later one at which it was still current.
  const newer = own.chosen?.newer;
  const revision = newer ? newer.revision - 1 : Math.max(version.revision, Number(ownMember()?.compact_revision ?? 0));
  const when = version.id === own.listed?.versions[0].id ? [] : [`--rev=${revision}`];
  return h('div.cut', { 'data-key': 'cut' },
    h('p', null, `${notice} `, moreButton('Show all', showAll), ' or print the whole value:'),
    copyable(command('get', '--print-value-only', ...when, ...operands(own.key))));
}

drawer.onclose = () => {
  // The event is late if the page itself has closed the drawer.
  if (opened && !drawer.open) location.assign(toPrefix(place.prefix));
};
// Selecting text with the mouse ends in a click on the backdrop too, if the button is released there.
drawer.onpointerdown = ({ target: pressed }) => {
  drawer.onclick = ({ target }) => {
    if (pressed === drawer && target === drawer) drawer.close();
  };
};
