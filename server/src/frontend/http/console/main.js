// The order in which everything is shown and renewed.

/** Shows the place that the address names. */
function visit() {
  if (isLoggedOut) return;
  const { prefix, key, rev } = address();
  if (prefix !== feed?.prefix) {
    enterPrefix(prefix);
    follow(prefix);
    // The links of leases name the prefix too.
    reloadLeases();
  }
  if (key) openKey(key, rev);
  else closeKey();
}

const reloadMembers = coalesced(async () => {
  const isFirst = !load;
  try {
    await loadMembers();
    // Commands name this member's endpoint.
    if (isFirst) showKey();
  } catch (error) {
    show('summary', h('span.health.bad', null, explained(error)));
    document.body.classList.add('stale');
  }
});

function refresh() {
  reloadMembers();
  reloadKeys();
  reloadLeases();
  opened?.reload();
}

/** Fills the empty page, and keeps it current until the session ends. */
function start() {
  // Without a leader, the first answer about leases takes seconds.
  show('leases', title('Leases'), h('p.soft', null, 'Waiting for the leader…'));
  repeat(reloadMembers, 1000 - COALESCE_MS);
  visit();
  repeat(reloadLeases, 5000);
  repeat(reloadKeys, 5000);
}

/** @type {EventTarget | null} */
let clicked = null;

/**
 * Drops the second click of a double click if the first has put another control under the pointer.
 * @param {MouseEvent} event
 */
function dropStrayClick(event) {
  if (event.detail <= 1) clicked = event.target;
  if (event.target === clicked) return;
  event.preventDefault();
  event.stopPropagation();
}

searchForm.onsubmit = search;
loginDialog.onsubmit = logIn;
loginDialog.oncancel = (event) => event.preventDefault();
// Browsers close a dialog at the second Escape in any case.
loginDialog.onclose = () => isLoggedOut && !loginDialog.open && loginDialog.showModal();
window.onhashchange = visit;
window.addEventListener('click', dropStrayClick, { capture: true });
new ResizeObserver(showMap).observe(/** @type {Element} */ (document.getElementById('map')));

start();
