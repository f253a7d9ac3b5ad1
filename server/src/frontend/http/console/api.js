'use strict';
// Requests to the JSON API of this node.

// The login. It is nowhere but in the memory of this page.
let token = '';
let user = '';

// The most events that a watch takes in a second. It leaves out the others.
const MAX_EVENTS = 500;
// The errors for clients that have not logged in, or not for too long.
const LOGGED_OUT = ['etcdserver: user name is empty', 'etcdserver: invalid auth token'];

// The time after which a request counts as unanswered. Maintenance can take long, but the node reports its load at once.
const PATIENCE_MS = 60_000;
const LOAD_PATIENCE_MS = 5000;

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * The login that requests wait for, while it is open.
 * @type {PromiseWithResolvers<void> | null}
 */
let awaited = null;

/**
 * Returns the reply to a request. If the node wants a login first, waits for one and asks again.
 * @param {string} path
 * @param {object} body
 * @param {() => AbortSignal} limit Returns the signal that aborts one attempt.
 * @returns {Promise<Response>}
 */
async function send(path, body, limit) {
  for (;;) {
    const used = token;
    const headers = { 'content-type': 'application/json', ...used && { authorization: used } };
    const reply = await fetch(`v3/${path}`, { method: 'POST', headers, body: JSON.stringify(body), signal: limit() });
    if (reply.ok) return reply;
    const text = await reply.text();
    const { message } = text.startsWith('{') ? JSON.parse(text) : { message: text || `status ${reply.status}` };
    if (!LOGGED_OUT.includes(message)) throw new Error(message.replace(/^etcdserver: /, ''));
    // The login may have changed since.
    if (used === token) await askForLogin();
  }
}

/**
 * Returns an error as a sentence for the page.
 * @param {Error} error
 * @param {string} [denied] The sentence for a user without the permission.
 */
function explained(error, denied = 'You do not have the permission for this.') {
  // The browser reports broken connections and timeouts as errors of these types.
  if (error instanceof TypeError || error instanceof DOMException) return 'This node does not answer.';
  if (error.message === 'permission denied') return denied;
  if (error.message.startsWith('no leader')) return 'The cluster has no leader.';
  return error.message.startsWith('request timed out') ? 'The cluster did not answer in time.' : error.message;
}

async function call(path, body = {}, patience = PATIENCE_MS) {
  return (await send(path, body, () => AbortSignal.timeout(patience))).json();
}

/** Opens the login, unless it is open, and waits until it has succeeded. */
function askForLogin() {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById('login'));
  if (!dialog.open) dialog.showModal();
  awaited ??= Promise.withResolvers();
  return awaited.promise;
}

async function logIn(event) {
  event.preventDefault();
  const { user: name, password } = event.target.elements;
  const refusal = document.getElementById('refusal');
  try {
    refusal.textContent = '';
    token = '';
    const login = { name: name.value, password: password.value };
    ({ token } = await call('auth/authenticate', login));
    user = name.value;
    password.value = '';
    awaited.resolve();
    awaited = null;
    document.getElementById('login').close();
  } catch (error) {
    refusal.textContent = error.message.startsWith('authentication failed') ? 'The user or the password is wrong.' : explained(error);
  }
}

/** Forgets the login together with all that its user has seen. */
function logOut() {
  location.reload();
}

/**
 * Returns the lines of the replies to a request over a WebSocket, or null if that does not open.
 * @param {string} path
 * @param {object} body
 * @param {AbortSignal} signal
 * @returns {Promise<ReadableStream<string> | null>}
 */
function openSocket(path, body, signal) {
  const url = new URL(`v3/${path}`, location.href);
  url.protocol = url.protocol.replace('http', 'ws');
  const socket = new WebSocket(url, token ? ['Bearer', token] : []);
  signal.addEventListener('abort', () => socket.close());
  const lines = new ReadableStream({
    start(stream) {
      socket.onmessage = ({ data }) => stream.enqueue(`${data.trimEnd()}\n`);
      socket.onclose = () => stream.close();
    },
  });
  return new Promise((resolve) => {
    socket.onerror = () => resolve(null);
    socket.onopen = () => {
      socket.send(JSON.stringify(body));
      resolve(lines);
    };
  });
}

/**
 * Returns the messages of a stream. A browser has only six HTTP connections to a node for all its tabs, so a stream
 * takes one only behind a proxy without WebSockets.
 * @param {string} path
 * @param {object} body
 * @param {AbortSignal} signal
 */
async function* messages(path, body, signal) {
  const text = await openSocket(path, body, signal)
    ?? (await send(path, body, () => signal)).body.pipeThrough(new TextDecoderStream());
  const reader = text.getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done || signal.aborted) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      const { result, error, message } = JSON.parse(line);
      yield result ?? { canceled: true, cancel_reason: message ?? error?.message };
    }
  }
}

// Calls `seen` with new events of a range, and with whether some are left out. Calls `failed` with
// errors, and tries again. Returns a function that ends the watch.
function watch(key, end, seen, failed = () => {}) {
  const closed = new AbortController();
  const follow = async (stream) => {
    const signal = AbortSignal.any([closed.signal, stream.signal]);
    const range = { key: btoa(key), range_end: btoa(end) };
    const replies = messages('watch', { create_request: range }, signal);
    let [start, count] = [performance.now(), 0];
    for await (const { events = [], canceled, cancel_reason: reason } of replies) {
      if (LOGGED_OUT.some((text) => reason?.includes(text))) return;
      if (canceled) throw new Error(reason?.includes('denied') ? 'permission denied' : reason ?? 'compacted');
      if (performance.now() - start > 1000) [start, count] = [performance.now(), 0];
      count += events.length;
      seen(events.slice(-MAX_EVENTS), count > MAX_EVENTS);
      if (count > MAX_EVENTS) return;
    }
  };
  (async () => {
    while (!closed.signal.aborted) {
      const stream = new AbortController();
      await follow(stream).catch((error) => closed.signal.aborted || failed(error));
      stream.abort();
      await pause(1000);
    }
  })();
  return () => closed.abort();
}
