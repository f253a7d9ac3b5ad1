// Versions, differences, keys and leases leave nothing out in silence.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { runShown, startNode } from './support/cluster.js';
import { openTab } from './support/tab.js';

/** Writes two versions of a key, and returns the removed and the added lines in the drawer. */
async function difference(tab, node, key, before, after) {
  await node.put(key, before);
  await node.put(key, after);
  await tab.visit(`#key=${key}`);
  await tab.sees('#key h2', key);
  await tab.sees('#key pre');
  const lines = async (selector) => (await tab.texts(selector)).map((line) => line.trim());
  return [await lines('#key .old'), await lines('#key .new')];
}

test('the drawer marks exactly the lines that differ', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  const cases = [
    ['{"a":{"on":true},"b":{"on":false}}', '{"a":{"on":false},"b":{"on":false}}', ['"on": true'], ['"on": false']],
    ['[1,2]', '[1,2,3]', [], ['3']],
    ['a\nb\nc', 'a\nc', ['b'], []],
    ['a\nb', 'a\nb\nb', [], ['b']],
    ['a\nb', 'a,\nb', ['a'], ['a,']],
    ['a\r\nb', 'a\nb', ['a\\x0d'], ['a']],
    ['{"a":1}', '{"a": 1}', ['{"a":1}'], ['{"a": 1}']],
    ['same', 'same', [], []],
  ];
  for (const [at, [before, after, removed, added]] of cases.entries()) {
    assert.deepEqual(await difference(tab, node, `key${at}`, before, after), [removed, added]);
  }
  await tab.sees('.facts', 'same value as before');
});

test('a change beyond the cut of a long value is shown', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  const text = Array.from({ length: 40_000 }, (_, at) => `line ${at}`).join('\n');
  const changed = text.replace('line 39000', 'changed');
  assert.deepEqual(await difference(tab, node, 'lines', text, changed), [['line 39000'], ['changed']]);
  await tab.sees('.cut', 'only its changes are shown');
  await tab.click('.cut button', 'Show all');
  await tab.sees('#key pre', 'line 20000');

  const filler = 'v'.repeat(250_000);
  const [[removed], [added]] = await difference(tab, node, '-line', `${filler}OLD${filler}`, `${filler}NEW${filler}`);
  assert.match(removed, /characters…\] v+OLDv+ \[…/);
  assert.match(added, /characters…\] v+NEWv+ \[…/);
  await tab.click('.version', 'Version 1');
  await tab.sees('.cut', 'Only the first 200,000 characters');
  assert.equal(await runShown(await tab.sees('.cut code', '--rev')), `${filler}OLD${filler}\n`);
});

test('every kept version can be reached, and is compared with the one before', async (t) => {
  const node = await startNode(t);
  for (let version = 1; version <= 130; version += 1) await node.put('k', `value ${version}`);
  const tab = await openTab(t, `${node.url}/#key=k`);
  await tab.seesCount('.version', 100);
  await tab.click('.version', 'Version 31');
  await tab.seesOnly('#key .old', ['value 30\n']);
  await tab.click('#key button', 'Show older versions');
  await tab.seesCount('.version', 130);
  await node.call('kv/compaction', { revision: await node.put('k', 'newest') });
  await node.put('k', 'after the compaction');
  await tab.sees('#key nav', 'Older versions are compacted');
  await tab.sees('#key', 'The history has no such version');
});

test('every key of a large directory can be reached', async (t) => {
  const node = await startNode(t);
  await node.putAll(['other', ...Array.from({ length: 1100 }, (_, at) => `/${at}`)]);
  const tab = await openTab(t, node.url);
  for (const count of [200, 400, 800, 1101]) {
    await tab.click('#entries button', 'Show more');
    await tab.seesCount('.entry', count);
  }
  assert.deepEqual(await tab.texts('#entries .more'), []);
});

test('every lease can be reached, and a restricted user learns that some are hidden', async (t) => {
  const node = await startNode(t);
  for (let at = 0; at < 15; at += 1) await node.put(`/private/${at}`, 'v', await node.grant(600));
  await node.enableUsers();
  const tab = await openTab(t, node.url);
  await tab.logIn('root');
  await tab.click('#leases button', 'Show more of 15');
  await tab.seesCount('.lease', 15);
  assert.deepEqual(await tab.texts('#leases p'), []);
  await tab.click('#summary button', 'Log out');
  await tab.logIn('joe');
  await tab.seesOnly('#leases p', ['Leases with keys that you may not read are not listed.']);
});

test('every key of a lease can be reached in a console that only reads', async (t) => {
  const node = await startNode(t, ['--console=read-only']);
  const lease = await node.grant(600);
  for (const key of ['a', 'b', 'c']) await node.put(key, `in ${key}`, lease);
  const tab = await openTab(t, node.url);
  await tab.click('.lease button', '+ 2');
  await tab.seesOnly('.lease a', ['a', 'b', 'c']);
  await tab.click('.lease a', 'c');
  await tab.sees('#key pre', 'in c');
});
