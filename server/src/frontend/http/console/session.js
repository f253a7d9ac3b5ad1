// The login, and the life of all that the page reads under it.
//
// Invariant: when a session ends, its requests are aborted and all that it has read is forgotten.

/** The present login. Its token is nowhere but in the memory of this page. */
let session = { user: '', token: '', ended: new AbortController() };
/** Whether the page waits for a login, and reads nothing. */
let isLoggedOut = false;

/**
 * The functions that empty the parts of the page at the end of a session.
 * @type {(() => void)[]}
 */
const erasers = [];

/** The last user of this page, whose place is kept only for the same user. */
let lastUser = '';

const loginDialog = /** @type {HTMLDialogElement} */ (document.getElementById('login'));

/** Empties the page, and asks for a login. */
function endSession() {
  session.ended.abort();
  session = { user: '', token: '', ended: new AbortController() };
  isLoggedOut = true;
  show('refusal', abandonQuestion());
  erasePage();
  if (!loginDialog.open) loginDialog.showModal();
}

function erasePage() {
  for (const erase of erasers) erase();
}

/**
 * Begins the session of a user, or an anonymous one.
 * @param {string} user
 * @param {string} token
 */
function beginSession(user, token) {
  session.ended.abort();
  session = { user, token, ended: new AbortController() };
  isLoggedOut = false;
  if (lastUser && lastUser !== user) history.replaceState(null, '', location.pathname);
  lastUser = user;
  // Aborted requests have left their errors on the page.
  erasePage();
  loginDialog.close();
  start();
}

/** @param {SubmitEvent} event */
async function logIn(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const { user, password } = Object.fromEntries(new FormData(form));
  show('refusal');
  try {
    const { token } = await call('auth/authenticate', { name: user, password });
    beginSession(String(user), token);
  } catch (error) {
    if (isRefusal(error, 'authentication is not enabled')) beginSession('', '');
    else show('refusal', explained(error));
  }
  if (!isLoggedOut) form.reset();
}

function logOut() {
  history.replaceState(null, '', location.pathname);
  endSession();
}
