// The commands of `varvectl` that the page shows. Each word is given as bytes, and stays one word in a shell.

/**
 * Returns whether bytes are text without hidden characters. Those include the no-break space, which a browser copies
 * as an ordinary one.
 * @param {string} bytes
 */
function isLegible(bytes) {
  return readable(bytes, HIDDEN_IN_NAME) === textOf(bytes);
}

/** @param {string} word */
function shellWord(word) {
  if (/^[\w@%+=:,./-]+$/.test(word)) return word;
  if (!isLegible(word)) return `$'${word.replace(/[^\x20-\x7e]|['\\]/g, hex)}'`;
  return `'${readable(word).replaceAll("'", "'\\''")}'`;
}

/** Returns the endpoints at which `varvectl` reaches this page's node. Its protocol passes no HTTP proxy. */
function ownEndpoints() {
  const advertised = isProxied && ownMember()?.clientURLs;
  if (advertised) return advertised;
  const { protocol, hostname, port } = location;
  return [protocol === 'http:' ? `${hostname}:${port || 80}` : `https://${hostname}:${port || 443}`];
}

/**
 * Returns a command for these endpoints.
 * @param {string[]} endpoints
 * @param {...string} words
 */
function commandAt(endpoints, ...words) {
  if (words.some((word) => word.includes('\0'))) return '# A key with a zero byte cannot be given on a command line.';
  const list = bytesOf(endpoints.join(','));
  const target = ['127.0.0.1:2379', 'localhost:2379'].includes(list) ? [] : ['--endpoints', list];
  const login = session.user ? ['--user', bytesOf(session.user)] : [];
  return ['varvectl', ...target, ...login, ...words].map(shellWord).join(' ');
}

/**
 * Returns a command for this page's node.
 * @param {...string} words
 */
function command(...words) {
  return commandAt(ownEndpoints(), ...words);
}

/**
 * Returns keys and values as words of a command, so that none is taken for a flag.
 * @param {...string} words
 */
function operands(...words) {
  return words.some((word) => word.startsWith('-')) ? ['--', ...words] : words;
}

/**
 * Returns a word of a transaction as a string literal of Go, in bytes.
 * @param {string} word
 */
function literal(word) {
  const escaped = word.replace(/["\\\n\r\t]/g, (byte) => JSON.stringify(byte).slice(1, -1));
  return `"${isLegible(escaped) ? escaped : escaped.replace(/[^\x20-\x7e]/g, hex)}"`;
}

/**
 * Returns the command that changes a key only if the key was last written at `revision`.
 * @param {string} key
 * @param {string} revision It is 0 for a key that must not exist.
 * @param {string[]} words The operation, such as `del KEY`.
 */
function guardedCommand(key, revision, words) {
  const operation = words.map((word) => /^[\w./-]+$/.test(word) ? word : literal(word)).join(' ');
  const lines = [`mod(${literal(key)}) = "${revision}"`, '', operation, '', ''].map(shellWord).join(' ');
  // `varvectl` reads the password from its input too, before the transaction.
  const input = session.user ? `(read -rs password; printf '%s\\n' "$password" ${lines})` : `printf '%s\\n' ${lines}`;
  return `${input} | ${command('txn')}`;
}
