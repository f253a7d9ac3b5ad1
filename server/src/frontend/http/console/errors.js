// Failed requests, and the sentences that tell the user what to do about them.

/** The node's refusal of a request. The message is the API's, without `etcdserver: `. */
class Refusal extends Error {
  /** @param {string} message */
  constructor(message) {
    super(message.replace(/^(rpc error: .*? desc = )?(etcdserver: )?/, ''));
  }
}

/** A request without a reply: its connection broke, or it timed out. */
class NoReply extends Error {}

/** A change that was not made, because its subject differs from the one that the user saw. */
class Conflict extends Error {
  /**
   * @param {string} message
   * @param {Content} [details] Shows the present state.
   */
  constructor(message, details) {
    super(message);
    this.details = details;
  }
}

const TOO_LATE = 'The cluster did not answer in time. Check that most members are running, and try again.';

/** The sentences for the API's errors, by the start of their messages. */
const ADVICE = Object.entries({
  'authentication failed': 'The user or the password is wrong.',
  'bad leader transferee': 'This member has left the cluster, or has no vote. Choose another one.',
  'context deadline exceeded': TOO_LATE,
  'corrupt cluster': 'The alarm CORRUPT is active, so requests are refused. The top of the page shows the remedy.',
  'key is not provided': 'Enter the name of a key.',
  'leader changed': 'The leader has just changed. Try again.',
  'mvcc: database space exceeded': 'The store is full, so writes are refused. Compact the history, delete keys that you '
    + 'do not need, or restart the members with a higher `--quota-backend-bytes`. The top of the page shows the commands.',
  'mvcc: required revision has been compacted': 'The history is already compacted up to this revision.',
  'mvcc: required revision is a future revision': 'The cluster has not reached this revision. Reload the page.',
  'no leader': 'The cluster has no leader. Start the missing members, and check the network between them.',
  'not leader': 'The leader did not take the request from this member. Try again, or use the command.',
  'request is too large': 'This is more than the node takes in one request. Shorten the value, or restart the members '
    + 'with a higher `--max-request-bytes`.',
  'request timed out': TOO_LATE,
  'requested lease not found': 'The lease has expired or was revoked, and its keys are deleted.',
  'revision of auth store is old': 'Users or roles have just changed. Try again.',
  'rpc not supported for learner': 'This member is a learner, and serves no keys. Open the console of another member.',
  'server stopped': 'This node is stopping. Wait for its restart, or open the console of another member.',
  'too many requests': 'The node is overloaded. Try again in a moment.',
});

/** The errors that do not rule out that a write takes effect. */
const UNDECIDED = /deadline exceeded|leader changed|request canceled|timed out|server stopped|took effect|carried out/;

/**
 * Returns whether `error` is a refusal with one of these messages.
 * @param {unknown} error
 * @param {...string} starts
 */
function isRefusal(error, ...starts) {
  return error instanceof Refusal && starts.some((start) => error.message.startsWith(start));
}

/**
 * Returns whether a write that has failed with `error` may still take effect.
 * @param {unknown} error
 */
function isUndecided(error) {
  return error instanceof Refusal ? UNDECIDED.test(error.message) : !(error instanceof Conflict);
}

/**
 * Returns an error as a sentence for the page.
 * @param {unknown} error
 * @param {string} [denied] The sentence for a user without the permission.
 */
function explained(error, denied = 'You do not have the permission for this. Log in as a user who has it.') {
  if (error instanceof NoReply) return 'This node does not answer.';
  if (isRefusal(error, 'permission denied')) return denied;
  const advice = ADVICE.find(([start]) => isRefusal(error, start));
  return advice?.[1] ?? (error instanceof Error ? error.message : String(error));
}

/**
 * Returns an error as a paragraph of a card.
 * @param {unknown} error
 * @param {string} [denied]
 */
function failure(error, denied) {
  return paragraph(explained(error, denied), 'p.soft');
}
