// Properties of the console's pure functions, for random inputs. These tests need no browser.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

const source = (name) => readFileSync(new URL(`../../src/frontend/http/console/${name}`, import.meta.url), 'utf8');
const { bytesOf, diff, keyOf, nameOf } =
  new Function(`${source('names.js')}${source('diff.js')} return { bytesOf, diff, keyOf, nameOf };`)();

let seed = 1;

/** Returns a pseudorandom number below `limit`. */
function below(limit) {
  seed = seed * 48_271 % 2_147_483_647;
  return seed % limit;
}

const randomList = (length, pieces) => Array.from({ length }, () => pieces[below(pieces.length)]);

/** Returns the length of the longest common subsequence, by the textbook's table. */
function mostKept(before, after) {
  let row = new Array(after.length + 1).fill(0);
  for (const line of before) {
    const next = [0];
    after.forEach((other, at) => next.push(line === other ? row[at] + 1 : Math.max(row[at + 1], next[at])));
    row = next;
  }
  return row.at(-1);
}

/** Checks that the difference has both sides in order, and returns the number of its kept lines. */
function checkedDiff(before, after) {
  const steps = diff(before, after);
  const without = (unwanted) => steps.filter(({ kind }) => kind !== unwanted).map(({ text }) => text);
  assert.deepEqual([without('added'), without('removed')], [before, after]);
  return steps.filter(({ kind }) => kind === 'kept').length;
}

test('every key has a name that can be typed, and that stands for it', () => {
  const texts = ['/', '\\', '\'', '$\'', 'x41', 'u200d', 'U0001f600', ' ', '\n', '\u00a0', '\u200d', '\ufe0f', '\u{e0061}', '中', '👩'];
  const pieces = [...[...texts, 'e', '\u0301'].map(bytesOf), '\0', '\xff', '\xe4\xb8'];
  for (let round = 0; round < 5000; round += 1) {
    const key = randomList(below(7), pieces).join('');
    const name = nameOf(key);
    assert.equal(keyOf(name), key, name);
    assert.doesNotMatch(name, /\p{Cc}|\u00a0|^ | $/u);
  }
});

test('a difference keeps as many lines as possible', () => {
  for (let round = 0; round < 3000; round += 1) {
    const before = randomList(below(14), [...'abcd']);
    const after = randomList(below(14), [...'bcde']);
    assert.equal(checkedDiff(before, after), mostKept(before, after), `${before} to ${after}`);
  }
});

test('a difference with more edits than one search covers is still right, and keeps most of what it can', () => {
  const pieces = [...'abcdefgh'];
  for (const [oldLength, newLength] of [[1500, 1500], [2000, 40], [40, 2000]]) {
    const before = randomList(oldLength, pieces);
    const after = randomList(newLength, pieces);
    assert.ok(checkedDiff(before, after) >= 0.9 * mostKept(before, after));
  }
});
