// Reading the versions of a key.

/** The most versions in one reply. The node also ends a reply after a megabyte of values. */
const VERSIONS_PER_PAGE = 100;

/**
 * @typedef {object} Version
 * @property {string} id Its revision. If a transaction has written several, the earlier ones are `7.1`, `7.2` and so on.
 * @property {number} revision
 * @property {number} number
 * @property {boolean} isDeletion
 * @property {string} value
 * @property {number} created The revision that created the key.
 * @property {number} time Seconds since 1970, or 0 if unknown.
 * @property {string} [lease]
 *
 * @typedef {{ versions: Version[], hasOlder: boolean }} Versions
 */

/**
 * @param {Record<string, string>} message
 * @param {Version} [newer]
 * @returns {Version}
 */
function versionOf(message, newer) {
  const revision = Number(message.mod_revision);
  const isSibling = newer?.revision === revision;
  return {
    id: isSibling ? `${revision}.${Number(newer.id.split('.')[1] ?? 0) + 1}` : String(revision),
    revision,
    number: Number(message.version ?? 0),
    isDeletion: message.type === 'DELETE',
    value: atob(message.value ?? ''),
    created: Number(message.create_revision ?? 0),
    time: Number(message.time ?? 0),
    lease: message.lease,
  };
}

/**
 * Reads pages of versions, newest first, until there are enough or no more.
 * @param {string} key
 * @param {number} before The revision before which to begin, or 0 for the newest version.
 * @param {(versions: Version[], pages: number) => boolean} isEnough
 * @returns {Promise<Versions>}
 */
async function readVersions(key, before, isEnough) {
  /** @type {Version[]} */
  const versions = [];
  let cursor = { before, before_change: 0 };
  for (let pages = 1; ; pages += 1) {
    const reply = await call('varve/history', { key: btoa(key), limit: VERSIONS_PER_PAGE, ...cursor });
    for (const message of reply.versions ?? []) versions.push(versionOf(message, versions.at(-1)));
    if (!reply.next || isEnough(versions, pages)) return { versions, hasOlder: Boolean(reply.next) };
    cursor = { before: reply.next, before_change: reply.next_change ?? 0 };
  }
}

/**
 * Returns a version with its neighbours. Reads them if they are not among the listed ones.
 * @param {string} key
 * @param {string} id
 * @param {Versions} listed
 * @returns {Promise<{ version?: Version, older?: Version, newer?: Version }>}
 */
async function findVersion(key, id, listed) {
  const revision = Math.floor(Number(id));
  if (!Number.isSafeInteger(revision) || revision < 1) return {};
  const reachesPast = (/** @type {Version[]} */ versions) => versions.some((version) => version.revision < revision);
  const isListed = !listed.hasOlder || reachesPast(listed.versions);
  const { versions } = isListed ? listed : await readVersions(key, revision + 1, reachesPast);
  const at = versions.findIndex((version) => version.id === id);
  return at < 0 ? {} : { version: versions[at], older: versions[at + 1], newer: versions[at - 1] };
}
