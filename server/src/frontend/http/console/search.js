// The field that goes to a key or a prefix.

const searchForm = /** @type {HTMLFormElement} */ (document.getElementById('search'));

erasers.push(() => searchForm.reset());

/**
 * Returns the link to a key or a prefix that exists, or else null. A key that the user may not read does not exist.
 * @param {string} key
 */
async function linkToExisting(key) {
  const count = async (/** @type {string} */ end) => {
    const reply = await call('kv/range', { key: btoa(key), range_end: btoa(end), count_only: true }).catch(() => ({}));
    return Number(reply.count ?? 0);
  };
  const exact = await count('');
  if (exact && !key.endsWith('/')) return toKey(key);
  if (await count(endOf(key)) > exact) return toPrefix(key);
  const { versions } = await call('varve/history', { key: btoa(key), limit: 1 }).catch(() => ({}));
  return versions ? toKey(key) : null;
}

/**
 * Returns the link for a typed name. The name may also be one in the present list, or have escapes without quotes.
 * @param {string} name
 */
async function linkTo(name) {
  const key = keyOf(name);
  const readings = name ? [key, directoryOf(place.shown) + key, unescaped(name)] : [];
  for (const reading of new Set(readings)) {
    const link = await linkToExisting(reading);
    if (link) return link;
  }
  return toPrefix(key);
}

/** @param {SubmitEvent} event */
async function search(event) {
  event.preventDefault();
  const { ended } = session;
  const from = location.hash;
  const link = await linkTo(String(new FormData(searchForm).get('key')));
  if (!ended.signal.aborted && location.hash === from) location.hash = link;
}
