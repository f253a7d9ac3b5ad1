// Live changes leave nothing out in silence.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { test } from 'node:test';

import { base64, startCluster, startNode } from './support/cluster.js';
import { Link, testOnEveryRoute } from './support/routes.js';
import { openTab } from './support/tab.js';

async function openChanges(t, url) {
  const tab = await openTab(t, url);
  await tab.sees('#changes', 'New changes appear here');
  return tab;
}

/** Kills a node, and lets `change` write to it at a port that the page does not know. */
async function whileAway(node, change) {
  await node.kill();
  const back = await node.moveToOtherPorts();
  await node.restart();
  await change();
  await node.kill();
  back();
  await node.restart();
}

test('all changes are listed while the list of keys steps through lone directories', async (t) => {
  const node = await startNode(t);
  const tab = await openChanges(t, node.url);
  for (const [key, entry] of [['/app/db/host', 'host'], ['/app/name', 'name'], ['/other/x', 'other/']]) {
    await node.put(key, 'v');
    await tab.sees('#entries a', entry);
  }
  await tab.seesOnly('.change .name', ['/other/x', '/app/name', '/app/db/host']);
});

testOnEveryRoute('changes made while the node was away appear once, also in the drawer', async (t, urlOf) => {
  const node = await startNode(t);
  const tab = await openChanges(t, `${await urlOf(node)}/#key=missed`);
  await node.put('before', 'v');
  await tab.sees('.change', 'before');
  await whileAway(node, () => node.put('missed', 'written meanwhile'));
  await tab.sees('#key pre', 'written meanwhile');
  await node.put('after', 'v');
  await tab.seesOnly('#changes :is(.name, .gap)', ['after', 'missed', 'before']);
});

test('the first change of a quiet page appears although its member was down', async (t) => {
  const members = await startCluster(t, 3);
  const leads = await Promise.all(members.map((member) => member.isLeader()));
  const own = members[leads.indexOf(false)];
  const tab = await openChanges(t, own.url);
  await own.kill();
  await tab.sees('#changes', 'does not answer');
  await members[leads.indexOf(true)].put('missed', 'v');
  await own.restart();
  await tab.seesOnly('.change .name', ['missed']);
});

test('a connection that falls silent is replaced', async (t) => {
  const node = await startNode(t);
  const link = await Link.to(t, node);
  const tab = await openChanges(t, link.url);
  link.silenceWebSockets();
  await node.put('missed', 'v');
  await tab.seesOnly('.change .name', ['missed']);
});

test('compacted changes and a replaced store leave a gap', async (t) => {
  const node = await startNode(t);
  const tab = await openChanges(t, node.url);
  await whileAway(node, async () => {
    for (const key of ['a', 'b']) await node.put(key, 'v');
    await node.call('kv/compaction', { revision: await node.put('c', 'v') });
  });
  await tab.sees('.gap', 'revisions 2 to 3 may be missing');
  await tab.seesOnly('.change .name', ['c']);

  await node.kill();
  rmSync(`${node.folder}/data`, { recursive: true });
  await node.restart();
  await tab.sees('.gap', 'restored or replaced');
  await node.put('fresh', 'v');
  await tab.seesOnly('.change .name', ['fresh', 'c']);
});

test('a flood of changes names the revisions that it skips, and the way to older ones', async (t) => {
  const node = await startNode(t);
  await node.putAll(Array.from({ length: 1100 }, (_, at) => `flood/${at}`));
  const link = await Link.to(t, node);
  const tab = await openChanges(t, link.url);
  const reconnection = link.hold('/v3/kv/range');
  await node.call('kv/deleterange', { key: base64('flood/'), range_end: base64('flood0') });
  await tab.seesCount('.change', 100);
  const skipped = await node.put('skipped', 'v');
  (await reconnection).deliver();
  await tab.sees('.gap', `revision ${skipped} are left out`);
  for (const count of [199, 399, 799, 999]) {
    await tab.click('#changes button', 'Show older changes');
    await tab.seesCount('.change', count);
  }
  assert.match(await tab.sees('#changes code'), new RegExp(`watch --prefix --rev=${skipped - 1} ''$`));
});
