// A value, with the lines that differ from the version before. A long value is compared whole, and abridged afterwards.

/** The most characters of a value that are shown at first. */
const MAX_SHOWN = 200_000;
/** The characters that a changed line counts for beside its text, because it needs an element of its own. */
const CHANGE_COST = 50;
/** An abridged value has this many lines around each change, and this many characters at each end of a long line. */
const CONTEXT_LINES = 3;
const CONTEXT_CHARACTERS = 200;
const MAX_INDENT = 40;

/** @typedef {{ kind: Step['kind'] | 'omitted', text: string }} Line */

/** @param {string} value */
function isJson(value) {
  try {
    return /^\s*[[{]/.test(value) && JSON.parse(value) !== null;
  } catch {
    return false;
  }
}

/**
 * Indents JSON and changes nothing else.
 * @param {string} json
 */
function indented(json) {
  let depth = 0;
  const newLine = (/** @type {number} */ step) => {
    depth += step;
    return `\n${'  '.repeat(Math.min(depth, MAX_INDENT))}`;
  };
  const tokens = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;
  return json.replace(tokens, (token) => {
    if ('{['.includes(token)) return token + newLine(1);
    if ('}]'.includes(token)) return newLine(-1) + token;
    if (token === ',') return token + newLine(0);
    if (token === ':') return ': ';
    return token.trim();
  });
}

/** @type {(line: Line) => boolean} */
const isChange = ({ kind }) => kind === 'added' || kind === 'removed';

/**
 * Returns the lines of a value for people to read, among those that it has lost.
 * @param {string} value
 * @param {string} before
 * @returns {Line[]}
 */
function comparedLines(value, before) {
  const linesOf = (/** @type {string} */ text) => (isJson(text) ? indented(text) : text).split('\n');
  // In JSON, a comma at the end of a line is no difference: another line may only follow it now.
  const withoutComma = (/** @type {string} */ line) => line.replace(/,$/, '');
  let steps = diff(linesOf(before), linesOf(value), isJson(before) && isJson(value) ? withoutComma : undefined);
  // Indenting hides a difference in white space.
  if (value !== before && !steps.some(isChange)) steps = diff(before.split('\n'), value.split('\n'));
  return steps.map(({ kind, text }) => ({ kind, text: readableLine(text) }));
}

/**
 * Returns a line without the middle of the characters from `start` to `end`, if these are many.
 * @param {string} text
 * @param {number} start
 * @param {number} end
 */
function shortened(text, start, end) {
  const omitted = end - start - 2 * CONTEXT_CHARACTERS;
  if (omitted < CONTEXT_CHARACTERS) return text;
  const head = text.slice(0, start + CONTEXT_CHARACTERS);
  return `${head} […${counted(omitted, 'character')}…] ${text.slice(end - CONTEXT_CHARACTERS)}`;
}

/**
 * Returns a long line, shortened so that its first and its last difference from `other` stay.
 * @param {string} text
 * @param {string} other
 */
function aroundDifference(text, other) {
  const most = Math.min(text.length, other.length);
  let head = 0;
  while (head < most && text[head] === other[head]) head += 1;
  let tail = 0;
  while (head + tail < most && text.at(-1 - tail) === other.at(-1 - tail)) tail += 1;
  const end = text.length - tail;
  return shortened(shortened(shortened(text, end, text.length), head, end), 0, head).toWellFormed();
}

/**
 * Returns the lines, with the long ones shortened. The removed and the added lines of a change are paired in order.
 * @param {Line[]} lines
 */
function withShortLines(lines) {
  const runs = runsOf(lines);
  return runs.flatMap((run, at) => {
    const counterpart = { removed: runs[at + 1], added: runs[at - 1], kept: [], omitted: [] }[run[0].kind] ?? [];
    const others = counterpart.filter(isChange);
    return run.map(({ kind, text }, line) => ({ kind, text: aroundDifference(text, others[line]?.text ?? '') }));
  });
}

/**
 * Returns the lines, with a note in place of those far from any change.
 * @param {Line[]} lines
 * @returns {Line[]}
 */
function withoutFarLines(lines) {
  return runsOf(lines).flatMap((run) => {
    const omitted = run.length - 2 * CONTEXT_LINES;
    if (isChange(run[0]) || omitted < 2) return run;
    const note = /** @type {Line} */ ({ kind: 'omitted', text: `[…${counted(omitted, 'unchanged line')}…]` });
    return [...run.slice(0, CONTEXT_LINES), note, ...run.slice(-CONTEXT_LINES)];
  });
}

/**
 * Groups neighbouring lines of the same kind.
 * @param {Line[]} lines
 */
function runsOf(lines) {
  /** @type {Line[][]} */
  const runs = [];
  for (const line of lines) {
    const run = runs.at(-1);
    if (run?.[0].kind === line.kind) run.push(line);
    else runs.push([line]);
  }
  return runs;
}

/** @type {(line: Line) => number} */
const costOf = (line) => line.text.length + (isChange(line) ? CHANGE_COST : 1);

/**
 * Returns the first lines that fit into `room` characters. The last of them may be cut.
 * @param {Line[]} lines
 * @param {number} room
 */
function firstLines(lines, room) {
  const first = [];
  for (const line of lines) {
    if (room <= 0) break;
    first.push({ kind: line.kind, text: line.text.slice(0, room).toWellFormed() });
    room -= costOf(line);
  }
  return first;
}

/**
 * Returns the lines to show in `room` characters, and a sentence about the rest if there is any.
 * @param {Line[]} lines
 * @param {number} room
 */
function abridged(lines, room) {
  if (sum(lines.map(costOf)) <= room + 1) return { lines, notice: '' };
  const changes = lines.filter(isChange).length;
  if (!changes) return { lines: firstLines(lines, room), notice: `Only the first ${whole(room)} characters are shown.` };
  const first = firstLines(withShortLines(withoutFarLines(lines)), room);
  const shown = first.filter(isChange).length;
  const part = shown < changes ? `the first ${whole(shown)} of ${whole(changes)} changed lines` : 'its changes';
  return { lines: first, notice: `The value is long, so only ${part} are shown.` };
}

/** @param {Line[]} lines */
function valueBlock(lines) {
  const tags = { kept: 'span', omitted: 'span.soft', added: 'ins.new', removed: 'del.old' };
  const block = (/** @type {Line[]} */ run) => h(tags[run[0].kind], null, run.map(({ text }) => `${text}\n`).join(''));
  return runsOf(lines).map((run) => isChange(run[0]) ? run.map((line) => block([line])) : block(run));
}
