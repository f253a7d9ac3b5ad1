// The card of leases, and the question that revokes one.

/** The number of leases that are listed at first. Each takes a request. */
const LISTED_LEASES = 12;
/** The number of these requests that run at once. A browser has six connections to a node. */
const LEASES_AT_ONCE = 3;
/** The most leases that the node sorts by their remaining time. */
const MAX_SORTED_LEASES = 1000;

/**
 * @typedef {object} Lease
 * @property {string} id
 * @property {number} left The remaining seconds.
 * @property {number} granted
 * @property {string[] | null} keys It is null if the node does not list them.
 */

let listedLeases = LISTED_LEASES;
/** The id of the lease whose keys are all listed, or empty. */
let unfoldedLease = '';

erasers.push(() => {
  listedLeases = LISTED_LEASES;
  unfoldedLease = '';
  show('leases');
});

/**
 * Returns a lease, or null if it has expired or was revoked.
 * @param {string} id
 * @param {boolean} [withKeys]
 * @returns {Promise<Lease | null>}
 */
async function readLease(id, withKeys = true) {
  try {
    const { TTL = 0, grantedTTL, keys = [] } = await call('lease/timetolive', { ID: id, keys: withKeys });
    if (!grantedTTL) return null;
    return { id, left: Number(TTL), granted: Number(grantedTTL), keys: withKeys ? keys.map(atob) : null };
  } catch (error) {
    if (withKeys && isRefusal(error, 'permission denied', 'request is too large')) return readLease(id, false);
    throw error;
  }
}

/** Returns whether the node may leave leases out, because the user is not known to have the role root. */
async function isRestricted() {
  const { enabled } = await call('auth/status');
  if (!enabled || !session.user) return Boolean(enabled);
  const { roles = [] } = await call('auth/user/get', { name: session.user });
  return !roles.includes('root');
}

async function loadLeases() {
  try {
    /** @type {{ leases?: { ID: string }[] }} */
    const { leases = [] } = await call('lease/leases');
    const ids = leases.slice(0, listedLeases).map(({ ID }) => ID);
    const rows = [];
    for (let at = 0; at < ids.length; at += LEASES_AT_ONCE) {
      rows.push(...await Promise.all(ids.slice(at, at + LEASES_AT_ONCE).map((id) => readLease(id))));
    }
    showLeases(rows.filter((lease) => lease !== null), leases.length - ids.length, await isRestricted());
  } catch (error) {
    show('leases', title('Leases'), failure(error));
  }
}

const reloadLeases = coalesced(loadLeases);

/** @param {string} key */
function leasedKey(key) {
  return h('a.name', { href: toKey(key), title: nameOf(key) }, orderedName(key));
}

/** @param {Lease} lease */
function leaseRow({ id, left, granted, keys }) {
  const [first, ...others] = keys ?? [];
  const isUnfolded = id === unfoldedLease;
  const toggle = () => {
    unfoldedLease = isUnfolded ? '' : id;
    reloadLeases();
  };
  return h('div.lease', { 'data-key': id },
    h('span.ring', { style: { '--part': `${100 * left / granted}%` } }),
    first ? leasedKey(first) : h('span.name', { 'data-key': 'name' }, keys ? 'no keys' : 'its keys cannot be listed'),
    others.length > 0 && h('button', {
      type: 'button', 'data-key': 'others', title: 'Its other keys', 'aria-expanded': String(isUnfolded), onclick: toggle,
    }, `+ ${whole(others.length)}`),
    h('span.soft', { title: `Lease ${idOf(id)}` }, `${span(left)} of ${span(granted)}`),
    keys && changeButton('Revoke…', () => freshRevocation(id, keys)),
    isUnfolded && others.length > 0 && h('div.others', null, others.map(leasedKey)));
}

/**
 * @param {Lease[]} leases
 * @param {number} others The number of leases that are not listed.
 * @param {boolean} isPartial Whether the user may not see all leases.
 */
function showLeases(leases, others, isPartial) {
  const count = leases.length + others;
  const showMore = () => {
    listedLeases *= 4;
    reloadLeases();
  };
  show('leases',
    title('Leases', h('span.soft', null, whole(count)), h('span.space'),
      count > 1 && count <= MAX_SORTED_LEASES && h('span.soft', null, 'ending first')),
    isPartial && h('p.soft', null, 'Leases with keys that you may not read are not listed.'),
    !isPartial && !count && h('p.soft', null, 'There are no leases.'),
    h('div.list', { 'data-key': 'list' }, leases.map(leaseRow),
      others > 0 && moreButton(`Show more of ${whole(count)}`, showMore)));
}

/** @param {string[]} keys */
function doomedKeys(keys) {
  return [
    h('p', null, keys.length ? `This deletes ${counted(keys.length, 'key')} at once:` : 'The lease has no keys.'),
    keys.length > 0 && h('pre', { tabindex: 0 }, h('span', null, keys.map((key, at) => [at > 0 && '\n', orderedName(key)]))),
  ];
}

/**
 * Returns the question that revokes a lease. A transaction cannot do that, so the keys are compared just before.
 * @param {string} id
 * @param {string[]} named The keys that the question names.
 * @returns {Question}
 */
function revocation(id, named) {
  const list = h('div', null, doomedKeys(named));
  return {
    heading: `Revoke the lease ${idOf(id)}?`,
    fields: list,
    action: 'Revoke',
    // `varvectl` reads the id as a signed number.
    toCommand: () => command('lease', 'revoke', ...operands(BigInt(id).toString(16))),
    check: async () => {
      const lease = await readLease(id);
      if (!lease) throw new Refusal('requested lease not found');
      if (!lease.keys) throw new Conflict('Conflict: the lease now has keys that cannot be listed.');
      if (new Set(lease.keys).symmetricDifference(new Set(named)).size === 0) return;
      named = lease.keys;
      list.replaceChildren(h('div', null, doomedKeys(named)));
      throw new Conflict('Conflict: the keys of this lease have changed. Check the new list above, and confirm again.');
    },
    run: () => call('lease/revoke', { ID: id }, CHANGE_PATIENCE_MS),
  };
}

/**
 * Returns the question that revokes a lease, with its present keys. Those of its row may be some seconds old, and
 * stand in if the node does not answer at once.
 * @param {string} id
 * @param {string[]} listed
 */
async function freshRevocation(id, listed) {
  const lease = await Promise.race([readLease(id).catch(() => null), pause(1000)]);
  return revocation(id, lease?.keys ?? listed);
}
