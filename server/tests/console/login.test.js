// A login starts with an empty page.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { base64, startNode } from './support/cluster.js';
import { Link, testOnEveryRoute } from './support/routes.js';
import { openTab } from './support/tab.js';

/** Returns a tab in which root sees a secret in every part of the page. */
async function rootReadsSecret(t, node, url) {
  await node.enableUsers();
  await node.put('/public/note', 'hello');
  const lease = await node.grant(600);
  await node.put('/secret/key', 'secret one', lease);
  const tab = await openTab(t, url);
  await tab.logIn('root');
  await tab.sees('#changes', 'New changes appear here');
  await node.put('/secret/key', 'secret two', lease);
  await tab.sees('.change', 'secret two');
  await tab.sees('.lease', 'secret');
  await tab.search('/secret/key');
  await tab.sees('#key pre', 'secret two');
  return tab;
}

async function assertJoeSeesNoSecret(tab) {
  await tab.sees('#login', 'Password');
  assert.doesNotMatch(await tab.everything(), /secret/);
  await tab.logIn('joe');
  await tab.sees('#summary', 'joe');
  for (const card of ['#entries', '#changes', '#leases']) await tab.sees(card, 'may not read');
  assert.doesNotMatch(await tab.everything() + await tab.hash(), /secret/);
}

testOnEveryRoute('the next user sees nothing of what root has read', async (t, urlOf) => {
  const node = await startNode(t);
  const tab = await rootReadsSecret(t, node, await urlOf(node));
  await tab.click('#key button', 'Edit…');
  await node.changeRootsPassword('other');
  await tab.sees('#refusal', 'Your change was not made');
  await assertJoeSeesNoSecret(tab);
  await tab.visit('#key=/secret/key');
  await tab.sees('#key', 'You may not read this key');
  assert.doesNotMatch(await tab.everything(), /secret (one|two)/);
});

test('logging out empties the page', async (t) => {
  const node = await startNode(t);
  const tab = await rootReadsSecret(t, node, node.url);
  await tab.closeDrawer();
  await tab.click('#summary button', 'Log out');
  await assertJoeSeesNoSecret(tab);
});

test('a change of an expired login is not sent again by the next one', async (t) => {
  const node = await startNode(t);
  await node.enableUsers();
  await node.put('/public/note', 'hello');
  const link = await Link.to(t, node);
  const tab = await openTab(t, `${link.url}/#key=/public/note`);
  await tab.logIn('root');
  await tab.click('#key button', 'Delete…');
  const held = link.hold('/v3/kv/txn');
  await tab.click('#question button.main');
  await tab.sees('#outcome', 'cannot be cancelled');
  await node.changeRootsPassword('other');
  (await held).deliver();
  await tab.logIn('root', 'other');
  // The same user gets the same place back.
  await tab.sees('#key pre', 'hello');
  assert.notEqual(await node.get('/public/note'), null);
});

test('values go from the page with the permission to read them', async (t) => {
  const node = await startNode(t);
  await node.enableUsers();
  const tab = await openTab(t, `${node.url}/#prefix=/public/&key=/public/note`);
  await tab.logIn('joe');
  await tab.sees('#changes', 'New changes appear here');
  await node.put('/public/note', 'hello');
  for (const part of ['#key pre', '.change']) await tab.sees(part, 'hello');
  await node.call('auth/role/revoke', { role: 'joe', key: base64('/public/'), range_end: base64('/public0') });
  for (const part of ['#key', '#changes']) await tab.sees(part, 'may not read');
  assert.doesNotMatch(await tab.everything(), /hello/);
});

test('the page asks for a login while authentication is enabled', async (t) => {
  const node = await startNode(t);
  await node.put('secret/key', '1');
  const tab = await openTab(t, node.url);
  await tab.sees('#entries a', 'key');
  await node.enableUsers();
  await tab.logIn('root', 'wrong');
  await tab.sees('#refusal', 'the password is wrong');
  assert.doesNotMatch(await tab.everything(), /secret/);
  await tab.logIn('root');
  await tab.sees('#entries a', 'key');
  assert.doesNotMatch(await tab.everything(), /user name is empty/);

  await tab.click('#summary button', 'Log out');
  await node.call('auth/disable');
  await tab.logIn('root');
  await tab.sees('#entries a', 'key');
});
