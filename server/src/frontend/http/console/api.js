'use strict';
// Requests to the JSON API of this node. No request outlives the session in which it began.

// The errors for clients that have not logged in, or not for too long.
const LOGGED_OUT = ['user name is empty', 'invalid auth token'];

// The time after which a request counts as unanswered. Maintenance can take long, but the node reports its load at once.
const PATIENCE_MS = 60_000;
const LOAD_PATIENCE_MS = 5000;
// The time after which a stream does without its WebSocket. Firefox delays one by up to a minute after failed ones.
const SOCKET_PATIENCE_MS = 5000;

// Whether an HTTP proxy stands between the browser and the node.
let isProxied = false;

/**
 * Throws in place of the browser's errors for a broken connection, a timeout and an abort.
 * @returns {never}
 */
function noReply() {
  throw new NoReply();
}

/**
 * Returns the error in a reply whose status is not 200. Only the node's errors are JSON or plain text.
 * @param {Response} reply
 */
async function errorOf(reply) {
  const text = await reply.text().catch(noReply);
  if (text.startsWith('{')) return new Refusal(JSON.parse(text).message ?? text);
  if (reply.status >= 500) return new NoReply();
  if (reply.status === 413) return new Refusal('The proxy refuses a request of this size. Raise its limit, or use the command.');
  return new Refusal(text && !text.startsWith('<') ? text : `The proxy refuses the request with status ${reply.status}.`);
}

/**
 * Returns the reply to a request. If the node wants a login, ends the session and fails.
 * @param {string} path
 * @param {string} body
 * @param {AbortSignal} signal
 */
async function send(path, body, signal) {
  const { token, ended } = session;
  const reply = await fetch(`v3/${path}`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', ...token && { authorization: token } },
    body,
    signal: AbortSignal.any([signal, ended.signal]),
  }).catch(noReply);
  // The node sets neither header.
  isProxied = reply.headers.has('server') || reply.headers.has('via');
  if (reply.ok) return reply;
  const error = await errorOf(reply);
  if (isRefusal(error, ...LOGGED_OUT) && !ended.signal.aborted && !isLoggedOut) endSession();
  throw error;
}

/**
 * Returns the reply to a request as JSON. Fails with a `Refusal` or `NoReply`.
 * @param {string} path
 * @param {object} [body]
 * @param {number} [patience]
 * @returns {Promise<any>}
 */
async function call(path, body = {}, patience = PATIENCE_MS) {
  const { ended } = session;
  const reply = await send(path, JSON.stringify(body), AbortSignal.timeout(patience));
  const message = await reply.json().catch(noReply);
  return ended.signal.aborted ? noReply() : message;
}

/**
 * Returns the lines of the replies to a request over a WebSocket, or null if that does not open.
 * @param {string} path
 * @param {string} body
 * @param {AbortSignal} signal
 * @returns {Promise<ReadableStream<string> | null>}
 */
function openSocket(path, body, signal) {
  const url = new URL(`v3/${path}`, location.href);
  url.protocol = url.protocol.replace('http', 'ws');
  const socket = new WebSocket(url, session.token ? ['Bearer', session.token] : []);
  signal.addEventListener('abort', () => socket.close());
  const lines = new ReadableStream({
    start(stream) {
      socket.onmessage = ({ data }) => stream.enqueue(`${data.trimEnd()}\n`);
      socket.onclose = () => signal.aborted || stream.close();
      // Closing a dead connection takes long.
      signal.addEventListener('abort', () => stream.error());
    },
  });
  return new Promise((resolve) => {
    const giveUp = () => {
      socket.close();
      resolve(null);
    };
    const timer = setTimeout(giveUp, SOCKET_PATIENCE_MS);
    socket.onerror = giveUp;
    socket.onopen = () => {
      clearTimeout(timer);
      socket.send(body);
      resolve(lines);
    };
  });
}

/**
 * Returns the messages of a stream. A browser has only six HTTP connections to a node for all its tabs, so a stream
 * takes one only behind a proxy without WebSockets.
 * @param {string} path
 * @param {object[]} requests
 * @param {AbortSignal} signal
 */
async function* messages(path, requests, signal) {
  const body = requests.map((request) => JSON.stringify(request)).join('');
  const text = await openSocket(path, body, signal)
    ?? (await send(path, body, signal)).body?.pipeThrough(new TextDecoderStream())
    ?? noReply();
  const reader = text.getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read().catch(noReply);
    if (done || signal.aborted) return;
    const lines = (rest + value).split('\n');
    rest = lines.pop() ?? '';
    for (const line of lines) {
      const { result, error, message } = JSON.parse(line);
      if (!result) throw new Refusal(message ?? error.message);
      yield result;
    }
  }
}
