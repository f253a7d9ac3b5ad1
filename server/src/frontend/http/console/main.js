// The order in which everything is shown and renewed.

// Shows what the address names: #prefix=... or #key=...
function visit() {
  const [kind, text = ''] = location.hash.slice(1).split('=');
  const bytes = decodeURIComponent(text);
  if (kind === 'key') return openKey(bytes);
  document.getElementById('drawer').close();
  listed = LISTED;
  place.prefix = bytes;
  return loadKeys();
}

// Opens the key with this name, or else its prefix.
async function search(event) {
  event.preventDefault();
  const key = bytesOf(event.target.elements.key.value, true);
  const { count } = key ? await call('kv/range', { key: btoa(key), count_only: true }).catch(() => ({})) : {};
  location.hash = count ? toKey(key) : toPrefix(key);
}

function showFailure(error) {
  show('summary', h('span.health.bad', null, explained(error)));
  document.body.classList.add('stale');
}

// Repeats a step forever, with a pause after each.
async function repeat(step, ms) {
  for (;;) {
    await step().catch(showFailure);
    await pause(ms);
  }
}

function refresh() {
  loadMembers().catch(showFailure);
  loadKeys();
  loadLeases();
}

document.getElementById('search').onsubmit = search;
document.querySelector('#login form').onsubmit = logIn;
document.getElementById('login').oncancel = (event) => event.preventDefault();
// Browsers close a dialog at the second Escape in any case.
document.getElementById('login').onclose = () => awaited && askForLogin();
document.getElementById('drawer').onclose = () => {
  closeKey();
  if (location.hash.startsWith('#key=')) location.hash = toPrefix(place.prefix);
};
document.getElementById('drawer').onclick = (event) => {
  if (event.target === event.currentTarget) event.target.close();
};
window.onhashchange = visit;
new ResizeObserver(showMap).observe(document.getElementById('map'));

// Without a leader, the first answer about leases takes seconds.
show('leases', title('Leases'), h('p.soft', null, 'Waiting for the leader…'));
repeat(loadMembers, 1000);
repeat(loadLeases, 5000);
repeat(loadKeys, 5000);
setInterval(showChanges, 500);
if (location.hash.startsWith('#key=')) visit();
else place.prefix = decodeURIComponent(location.hash.split('=')[1] ?? '');
