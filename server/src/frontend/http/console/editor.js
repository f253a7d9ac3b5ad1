// The questions that create, change and delete a key. Each is a transaction that applies only to the version that
// the user saw.

/** The longest value that a shown command contains. */
const MAX_COMMAND_VALUE = 20_000;

/**
 * Runs an operation if the key was last written at `revision`. Fails with a `Conflict` otherwise.
 * @param {string} key
 * @param {string} revision It is 0 for a key that must not exist.
 * @param {object} operation
 */
async function changeKey(key, revision, operation) {
  const reply = await call('kv/txn', {
    compare: [{ key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: revision }],
    success: [operation],
    failure: [{ request_range: { key: btoa(key) } }],
  }, CHANGE_PATIENCE_MS);
  if (reply.succeeded) return;
  const present = reply.responses[0].response_range.kvs?.[0];
  if (!present) throw new Conflict('Conflict: the key was deleted after you opened it.');
  const message = revision === '0'
    ? 'Conflict: this key already exists. Choose another name, or open the key and edit it.'
    : 'Conflict: the key has changed since you opened it. Close this dialog, and start from the newer version.';
  throw new Conflict(message, [
    h('p.soft', null, `Its value since revision ${whole(present.mod_revision)}:`),
    h('pre', null, preview(atob(present.value ?? ''), 2000)),
  ]);
}

/**
 * Returns the edited text with the line endings of the original, because a text field turns them all into LF. New
 * lines get CR LF if most lines have it.
 * @param {string} original
 * @param {string} edited
 */
function withLineEndings(original, edited) {
  const endings = original.match(/\r\n?|\n/g) ?? [];
  const usual = 2 * endings.filter((ending) => ending === '\r\n').length > endings.length ? '\r\n' : '\n';
  const lines = diff(original.split(/\r\n?|\n/), edited.split('\n')).filter(({ kind }) => kind !== 'removed');
  const endingOf = (/** @type {Step} */ { kind, from }) => kind === 'kept' && endings[from] || usual;
  return lines.map((line, at) => line.text + (at < lines.length - 1 ? endingOf(line) : '')).join('');
}

/**
 * Returns a field for a value, and a function that returns its bytes. An untouched value keeps every byte.
 * @param {string} value
 * @param {boolean} hasFocus
 */
function valueField(value, hasFocus) {
  const text = textOf(value) ?? '';
  const field = /** @type {HTMLTextAreaElement} */ (
    h('textarea.mono', { name: 'value', rows: 10, spellcheck: 'false', autofocus: hasFocus }, text));
  const untouched = field.value;
  const read = () => field.value === untouched ? value : bytesOf(withLineEndings(text, field.value));
  return { label: h('label', null, 'Value', field), read };
}

/**
 * @param {string} key
 * @param {string} revision
 * @param {string[]} flags
 * @param {string} value
 */
function putCommand(key, revision, flags, value) {
  if (value.length <= MAX_COMMAND_VALUE) return guardedCommand(key, revision, ['put', ...flags, ...operands(key, value)]);
  return `${command('put', ...flags, ...operands(key))} < FILE  # This does not check for a conflict.`;
}

/**
 * @param {string} prefix
 * @returns {Question}
 */
function creation(prefix) {
  // Text after a closing quote would make the quotes part of the key, so a quoted last part is left out.
  const start = QUOTED.test(nameOf(prefix.slice(directoryOf(prefix).length))) ? directoryOf(prefix) : prefix;
  const name = /** @type {HTMLInputElement} */ (
    h('input.mono', { name: 'key', value: nameOf(start), required: true, autocomplete: 'off', spellcheck: 'false' }));
  const value = valueField('', false);
  return {
    heading: 'New key',
    fields: [h('label', null, 'Key', name), value.label],
    action: 'Save',
    toCommand: () => putCommand(keyOf(name.value), '0', [], value.read()),
    run: () => {
      const key = keyOf(name.value);
      return changeKey(key, '0', { request_put: { key: btoa(key), value: btoa(value.read()) } });
    },
  };
}

/**
 * @param {string} key
 * @param {Version} version
 * @returns {Question}
 */
function edit(key, version) {
  const revision = String(version.revision);
  const value = valueField(version.value, true);
  return {
    heading: `Change version ${whole(version.number)} of this key`,
    text: textOf(version.value) === null && 'The value is not text. Any text that you enter replaces all of it.',
    fields: [h('label', null, 'Key', h('input.mono', { name: 'key', value: nameOf(key), readonly: true })), value.label],
    action: 'Save',
    toCommand: () => putCommand(key, revision, ['--ignore-lease'], value.read()),
    run: () => changeKey(key, revision, { request_put: { key: btoa(key), value: btoa(value.read()), ignore_lease: true } }),
  };
}

/**
 * @param {string} key
 * @param {Version} version
 * @returns {Question}
 */
function deletion(key, version) {
  const revision = String(version.revision);
  return {
    heading: 'Delete this key?',
    fields: [
      h('p.mono', null, orderedName(key)),
      h('p.soft', null, `Its newest value, version ${whole(version.number)}:`),
      h('pre', null, preview(version.value, 400)),
    ],
    action: 'Delete',
    toCommand: () => guardedCommand(key, revision, ['del', ...operands(key)]),
    run: () => changeKey(key, revision, { request_delete_range: { key: btoa(key) } }),
  };
}
