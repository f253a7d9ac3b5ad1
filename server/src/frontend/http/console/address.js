// The user's place, which the page's address holds: #prefix=/app/&key=/app/name&rev=7. All three are optional.

/**
 * @typedef {object} Address
 * @property {string} prefix The prefix whose keys are listed.
 * @property {string} key The key in the drawer, or empty.
 * @property {string} rev The id of the chosen version, or empty for the newest.
 */

/**
 * Returns the place in the address. Text may be written out, and a `%` that begins no escape stands for itself.
 * @returns {Address}
 */
function address() {
  const fields = bytesOf(location.hash.slice(1)).split(/&(?=(?:prefix|key|rev)=)/);
  const field = (/** @type {string} */ name) => {
    const text = fields.find((field) => field.startsWith(`${name}=`))?.slice(name.length + 1) ?? '';
    return text.replace(/%([\da-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
  };
  return { prefix: field('prefix'), key: field('key'), rev: field('rev') };
}

/** @param {string} bytes */
function percentEncoded(bytes) {
  return bytes.replace(/[^\w./~:@-]/g, (byte) => `%${hex(byte).slice(2).toUpperCase()}`);
}

/** @param {string} prefix */
function toPrefix(prefix) {
  return `#prefix=${percentEncoded(prefix)}`;
}

/**
 * Returns the link that opens a key in front of the present list.
 * @param {string} key
 * @param {string} [rev]
 */
function toKey(key, rev = '') {
  const behind = place.prefix ? `${toPrefix(place.prefix)}&` : '#';
  return `${behind}key=${percentEncoded(key)}${rev && `&rev=${rev}`}`;
}
