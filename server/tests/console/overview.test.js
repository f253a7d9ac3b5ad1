// Browsing, the status of the cluster, and the page's connections.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { startCluster, startNode } from './support/cluster.js';
import { Link, throughProxy } from './support/routes.js';
import { PHONE, openTab } from './support/tab.js';
import { eventually } from './support/waiting.js';

test('a user browses, edits and deletes keys', async (t) => {
  const node = await startNode(t);
  for (const key of ['/registry/pods/a', '/registry/pods/b', '/services/web', '/services/<img src=x onerror=alert(1)>']) {
    await node.put(key, '{"port":80}');
  }
  const tab = await openTab(t, node.url);
  await tab.sees('#members td', 'Leader');
  await tab.click('#map a.outer', 'services/', { offset: { x: 10, y: 10 } });
  await tab.sees('#entries a', '<img src=x');
  await tab.sees('#changes', 'New changes appear here');
  await tab.click('#entries a', 'web');
  await tab.sees('#key pre', '"port": 80');
  await node.put('/services/web', 'changed');
  await tab.sees('#key .new', 'changed');

  await tab.click('#key button', 'Edit…');
  await tab.append('#question textarea', ' more');
  await tab.sees('#question code', 'put --ignore-lease /services/web "changed more"');
  await tab.confirm();
  await tab.sees('#key .new', 'changed more');
  await tab.click('#key button', 'Delete…');
  await tab.confirm();
  await tab.sees('.version', 'Deleted');
  assert.equal(await node.get('/services/web'), null);
  await tab.press('Escape');
  await tab.sees('#changes .change', 'delete');
});

test('the remedies work while their alarms are active', async (t) => {
  const node = await startNode(t);
  await node.put('k', 'v');
  const { header } = await node.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE' });
  const tab = await openTab(t, `${node.url}/#key=k`);
  await tab.click('#key button', 'Delete…');
  await tab.confirm();
  assert.equal(await node.get('k'), null);
  await tab.closeDrawer();
  await tab.sees('#problems code', 'alarm disarm');
  await tab.click('#problems button', 'Compact the history…');
  await tab.confirm();
  await tab.click('#problems button', 'Disarm…');
  await tab.confirm();
  await tab.sees('.health', 'Healthy');

  await node.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'CORRUPT', memberID: header.member_id });
  await tab.click('#problems button', 'Disarm…');
  await tab.confirm();
  await tab.sees('.health', 'Healthy');
});

test('a read-only console offers no change, and gives hints for an empty store and a dead member', async (t) => {
  const members = await startCluster(t, 3, ['--console=read-only']);
  const tab = await openTab(t, members[0].url);
  await tab.sees('#entries code', 'put greeting hello');
  assert.deepEqual(await tab.texts('#map'), []);
  await members[0].put('leased', 'v', await members[0].grant(600));
  await tab.sees('.lease', 'leased');
  await tab.sees('#members', 'Follower');
  assert.doesNotMatch(await tab.everything(), /New key|Compact|Make leader|Revoke/);

  await members[2].kill();
  await tab.sees('#problems summary', 'lost for good');
  await tab.sees('.problem', 'may only be restarting');
  assert.doesNotMatch((await tab.texts('#problems code')).join(), /member remove/);
});

test('the page works beside the watches of many tabs, and fades while its node hangs', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  // A browser's limit of connections is for all its tabs together.
  await tab.page.evaluate('for (let tab = 0; tab < 12; tab++) new Watch("other", "", 0, { connected() {}, failed() {} })');
  await eventually(async () => assert.ok(await node.metric('etcd_debugging_mvcc_watcher_total') >= 13));
  await node.put('greeting', 'hello');
  await tab.sees('#entries a', 'greeting');

  await node.pause();
  await tab.sees('body.stale .health', 'does not answer');
  node.resume();
  await tab.sees('body:not(.stale) .health', 'Healthy');
});

test('changes arrive through a proxy without WebSockets', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, await throughProxy(t, node, { hasWebSockets: false }));
  await tab.sees('#changes', 'New changes appear here');
  await node.put('greeting', 'hello');
  await tab.seesOnly('.change .name', ['greeting']);
});

test('changes arrive although the WebSocket does not open', async (t) => {
  const node = await startNode(t);
  const link = await Link.to(t, node);
  const held = link.hold('GET /v3/watch');
  const tab = await openTab(t, link.url);
  const stream = tab.page.waitForRequest((request) => request.url().endsWith('/v3/watch') && request.method() === 'POST');
  await held;
  await node.put('greeting', 'hello');
  await stream;
  await tab.seesOnly('.change .name', ['greeting']);
});

test('nothing is wider than a phone', async (t) => {
  const node = await startNode(t);
  const key = `/${'long'.repeat(40)}/${'name'.repeat(40)}`;
  await node.put(key, 'old '.repeat(100), await node.grant(600));
  await node.put(key, 'new'.repeat(100), await node.grant(600));
  const tab = await openTab(t, node.url, PHONE);
  const overflow = (selector) => tab.page.$eval(selector, (node) => node.scrollWidth - node.clientWidth);
  await tab.click('.lease a');
  await tab.click('#key button', 'Edit…');
  await tab.sees('#question code');
  assert.deepEqual(await Promise.all(['html', '#drawer', '#question'].map(overflow)), [0, 0, 0]);
});
