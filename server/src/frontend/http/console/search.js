// The field that goes to a key or a prefix.

const searchForm = /** @type {HTMLFormElement} */ (document.getElementById('search'));

erasers.push(() => searchForm.reset());

/**
 * Returns the number of keys in a range. It is 0 if the user may not read them all.
 * @param {string} key
 * @param {string} end
 */
async function countKeys(key, end) {
  const reply = await call('kv/range', { key: btoa(key), range_end: btoa(end), count_only: true }).catch(() => ({}));
  return Number(reply.count ?? 0);
}

/**
 * Returns the link to a prefix with keys below it, or to a key with a history, or else null.
 * @param {string} key
 */
async function linkToExisting(key) {
  if (await countKeys(`${key}\0`, endOf(key))) return toPrefix(key);
  const { versions } = await call('varve/history', { key: btoa(key), limit: 1 }).catch(() => ({}));
  return versions ? toKey(key) : null;
}

/**
 * Returns the link for a typed name. The name may also be one in the present list, or have escapes without quotes.
 * @param {string} name
 */
async function linkTo(name) {
  const key = keyOf(name);
  const readings = new Set(name ? [key, directoryOf(place.shown) + key, unescaped(name)] : []);
  // A whole name comes before the start of another one.
  for (const reading of readings) {
    if (!reading.endsWith('/') && await countKeys(reading, '')) return toKey(reading);
  }
  for (const reading of readings) {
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
