// An action applies to what the user saw, or it does not happen.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { runShown, startCluster, startNode } from './support/cluster.js';
import { Link, testOnEveryRoute } from './support/routes.js';
import { openTab } from './support/tab.js';
import { eventually } from './support/waiting.js';

/** Opens the editor of a key in a new tab. */
async function openEditor(t, url, key) {
  const tab = await openTab(t, `${url}/#key=${key}`);
  await tab.click('#key button', 'Edit…');
  return tab;
}

testOnEveryRoute('no edit, deletion or new key replaces a version that the user has not seen', async (t, urlOf) => {
  const node = await startNode(t);
  const lease = await node.grant(600);
  await node.put('k', 'first', lease);
  const tab = await openEditor(t, await urlOf(node), 'k');
  await tab.fill('#question textarea', 'mine');
  await node.put('k', 'theirs', lease);
  await tab.isRefused('the key has changed');
  await tab.sees('#outcome pre', 'theirs');
  assert.equal(await tab.page.$eval('#question textarea', ({ value }) => value), 'mine');
  await tab.click('#question button', 'Cancel');

  await tab.sees('#key .new', 'theirs');
  await tab.click('#key button', 'Delete…');
  await node.put('k', 'newest', lease);
  await tab.isRefused('the key has changed');
  await tab.click('#question button', 'Cancel');
  await tab.closeDrawer();

  await tab.click('#entries button', 'New key…');
  await tab.fill('#question input', 'k');
  await tab.isRefused('already exists');
  assert.partialDeepStrictEqual(await node.get('k'), { value: 'newest', version: 3, lease });
});

test('an edit keeps the lease, and revives no deleted key', async (t) => {
  const node = await startNode(t);
  const lease = await node.grant(600);
  await node.put('k', 'first', lease);
  const tab = await openEditor(t, node.url, 'k');
  await tab.fill('#question textarea', 'second');
  await tab.confirm();
  assert.partialDeepStrictEqual(await node.get('k'), { value: 'second', lease });
  await tab.sees('#key .new', 'second');
  await tab.click('#key button', 'Edit…');
  await node.delete('k');
  await tab.isRefused('was deleted');
  assert.equal(await node.get('k'), null);
});

test('the shown command makes the same change, and has the same conflict', async (t) => {
  const node = await startNode(t);
  const key = '/public/-it\'s "$(a)" \\ \0 中';
  const value = '-line\n"`b`" %s \\n\t中文';
  const lease = await node.grant(600);
  await node.put(key, 'first', lease);
  await node.enableUsers();
  const tab = await openTab(t, `${node.url}/#key=${encodeURIComponent(key)}`);
  await tab.logIn('joe');
  await tab.click('#key button', 'Edit…');
  await tab.fill('#question textarea', value);
  const command = await tab.sees('#question code', '中文');
  assert.match(await runShown(command, 'pw\n'), /SUCCESS/);
  assert.match(await runShown(command, 'pw\n'), /FAILURE/);
  assert.partialDeepStrictEqual(await node.get(key), { value, version: 2, lease });
});

test('saving keeps the bytes that the user has not touched', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  const cases = [
    ['a\r\nb\r\n', '', 'a\r\nb\r\n'],
    ['a\r\nb\r\n', 'c\nd', 'a\r\nb\r\nc\r\nd'],
    ['\ufeff\na\r\nb\rc\n\0', 'd', '\ufeff\na\r\nb\rc\n\0d'],
    [Buffer.from([0xff, 0, 13]), '', Buffer.from([0xff, 0, 13])],
  ];
  for (const [at, [value, typed, saved]] of cases.entries()) {
    await node.put(`key${at}`, value);
    await tab.visit(`#key=key${at}`);
    await tab.sees('#key h2', `key${at}`);
    await tab.click('#key button', 'Edit…');
    await tab.append('#question textarea', typed);
    await tab.confirm();
    assert.deepEqual((await node.get(`key${at}`)).bytes, Buffer.from(saved));
  }
});

test('a double click writes once', async (t) => {
  const node = await startNode(t);
  await node.put('k', 'v');
  const tab = await openEditor(t, node.url, 'k');
  const paths = [];
  tab.page.on('request', (request) => paths.push(new URL(request.url()).pathname));
  await tab.click('#question button.main', 'Save', { count: 2 });
  await tab.seesOnly('#question', []);
  await tab.sees('.version', 'Version 2');
  assert.equal((await node.get('k')).version, 2);
  assert.equal(paths.filter((path) => path === '/v3/kv/txn').length, 1);
});

test('a change that was cancelled while the node hung is never made', async (t) => {
  const node = await startNode(t);
  await node.put('k', 'first');
  const tab = await openEditor(t, node.url, 'k');
  await tab.fill('#question textarea', 'cancelled');
  await node.pause();
  await tab.click('#question button', 'Save');
  await tab.sees('#outcome', 'Waiting for the cluster');
  await tab.click('#question button', 'Cancel');
  await tab.seesOnly('#question', []);
  node.resume();
  // This edit would meet a conflict if the cancelled one had been made.
  await tab.click('#key button', 'Edit…');
  await tab.fill('#question textarea', 'wanted');
  await tab.confirm();
  assert.partialDeepStrictEqual(await node.get('k'), { value: 'wanted', version: 2 });
});

test('a sent change cannot be cancelled, and a lost reply is not called a failure', async (t) => {
  const node = await startNode(t);
  await node.put('k', 'first');
  const link = await Link.to(t, node);
  const tab = await openEditor(t, link.url, 'k');
  const held = link.hold('/v3/kv/txn');
  await tab.click('#question button', 'Save');
  await tab.sees('#outcome', 'cannot be cancelled');
  await tab.click('#question button', 'Cancel');
  for (let times = 0; times < 3; times += 1) {
    await tab.press('Escape');
    await tab.sees('#outcome', 'cannot be cancelled');
  }
  (await held).deliverAndLoseReply();
  assert.doesNotMatch(await tab.sees('#outcome', 'may still take effect'), /Nothing was changed/);
  await tab.isRefused('the key has changed');
  assert.equal((await node.get('k')).version, 2);
});

test('a revocation deletes only the keys that its dialog names', async (t) => {
  const node = await startNode(t);
  const lease = await node.grant(600);
  await node.put('old', 'v', lease);
  const tab = await openTab(t, node.url);
  await tab.sees('.lease a', 'old');
  await node.delete('old');
  await node.put('new/1', 'v', lease);
  await tab.sees('.lease a', 'new/1');
  await tab.click('.lease button', 'Revoke…');
  await tab.seesOnly('#question pre', ['new/1']);
  await node.put('new/2', 'v', lease);
  await (await tab.find('#question button.main')).focus();
  await tab.page.keyboard.down('Enter');
  await tab.sees('#outcome', 'keys of this lease have changed');
  // The key repeats, which confirms nothing.
  await tab.page.keyboard.down('Enter');
  await tab.page.keyboard.up('Enter');
  await tab.sees('#outcome', 'keys of this lease have changed');
  await tab.seesOnly('#question pre', ['new/1\nnew/2']);
  assert.notEqual(await node.get('new/2'), null);
  await tab.confirm();
  assert.equal(await node.get('new/2'), null);
});

test('a focused button stays with its lease when other leases go or change their order', async (t) => {
  const node = await startNode(t);
  const leases = {};
  for (const [name, seconds] of Object.entries({ a: 500, b: 600, c: 700 })) {
    leases[name] = await node.grant(seconds);
    await node.put(name, 'v', leases[name]);
  }
  const tab = await openTab(t, node.url);
  await (await tab.find('.lease:nth-child(2) button')).focus();
  await node.call('lease/revoke', { ID: leases.a });
  await node.call('lease/revoke', { ID: leases.c });
  await node.call('lease/grant', { ID: leases.c, TTL: 400 });
  await node.put('c', 'v', leases.c);
  await tab.seesOnly('.lease a', ['c', 'b']);
  await tab.press('Enter');
  await tab.seesOnly('#question pre', ['b']);
});

testOnEveryRoute('a follower\'s page moves the leader, and so does its command', async (t, urlOf) => {
  const members = await startCluster(t, 3);
  const leads = await Promise.all(members.map((member) => member.isLeader()));
  const [own, other] = members.filter((_, at) => !leads[at]);
  const tab = await openTab(t, await urlOf(own));
  const askFor = async (member) => {
    const { header } = await member.call('maintenance/status');
    await tab.click(`tr[data-key="${header.member_id}"] button`, 'Make leader');
  };
  await askFor(other);
  await tab.confirm();
  await eventually(async () => assert.ok(await other.isLeader()));
  await tab.sees('#summary', `Leader ${other.name}`);
  await askFor(own);
  await runShown(`${await tab.sees('#question code')} --insecure-skip-tls-verify`);
  await eventually(async () => assert.ok(await own.isLeader()));
});

test('a copied command keeps a no-break space', async (t) => {
  const node = await startNode(t);
  await node.putAll(['a\u00a0b', 'a b']);
  const tab = await openEditor(t, node.url, 'a%C2%A0b');
  await tab.fill('#question textarea', '1\u00a0kB');
  await tab.sees('#question code', 'kB');
  await tab.click('#question button', 'Copy');
  await tab.fill('#question textarea', '');
  await tab.page.keyboard.down('Control');
  await tab.press('v');
  await tab.page.keyboard.up('Control');
  await tab.sees('#question code', 'mod(\\"');
  await runShown(await tab.page.$eval('#question textarea', ({ value }) => value));
  assert.deepEqual([(await node.get('a\u00a0b')).value, (await node.get('a b')).value], ['1\u00a0kB', 'v']);
});

test('the shown command revokes a lease with a negative id', async (t) => {
  const node = await startNode(t);
  await node.call('lease/grant', { ID: -21, TTL: 600 });
  await node.put('k', 'v', -21);
  const tab = await openTab(t, node.url);
  await tab.click('.lease button', 'Revoke…');
  await runShown(await tab.sees('#question code'));
  assert.equal(await node.get('k'), null);
});
