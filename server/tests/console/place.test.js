// The place is kept, and errors say what to do.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { startNode } from './support/cluster.js';
import { testOnEveryRoute, throughProxy } from './support/routes.js';
import { openTab } from './support/tab.js';

const focused = (tab) => tab.page.evaluate(() => document.activeElement.querySelector('.name')?.textContent);
const scrolled = (tab) => tab.page.$eval('#entries', ({ scrollTop }) => scrollTop);

testOnEveryRoute('Reload, Back and Forward keep the prefix and the version', async (t, urlOf) => {
  const node = await startNode(t);
  await node.putAll(['/other/x', '/app/name']);
  for (const value of ['one', 'two', 'three']) await node.put('/app/host', value);
  const tab = await openTab(t, await urlOf(node));
  const assertShows = async (version, value) => {
    await tab.sees('.version[aria-pressed=true]', version);
    await tab.sees('#key .new', value);
    await tab.seesOnly('#path a', ['All', '/app/']);
  };
  await tab.click('#entries a', 'app/');
  await tab.click('#entries a', 'host');
  await tab.click('.version', 'Version 2');
  await assertShows('Version 2', 'two');
  await tab.page.reload();
  await assertShows('Version 2', 'two');
  await tab.go(-1);
  await assertShows('Version 3', 'three');
  await tab.go(-2);
  await tab.seesOnly('.entry .name', ['app/', 'other/']);
  await tab.go(3);
  await assertShows('Version 2', 'two');
  await tab.closeDrawer();
  await tab.seesOnly('.entry .name', ['host', 'name']);
});

test('a link opens a version that lies beyond the first page', async (t) => {
  const node = await startNode(t);
  const large = 'v'.repeat(600_000);
  await node.put('k', 'one');
  const revision = await node.put('k', 'two');
  for (let times = 0; times < 3; times += 1) await node.put('k', large);
  const tab = await openTab(t, `${node.url}/#key=k&rev=${revision}`);
  await tab.sees('.version[aria-pressed=true]', 'Version 2');
  await tab.seesOnly('#key pre > *', ['one\n', 'two\n']);
});

test('a directory opens at its top with the focus, and Back returns to its entry', async (t) => {
  const node = await startNode(t);
  const names = Array.from({ length: 60 }, (_, at) => String(at + 10));
  await node.putAll(names.flatMap((name) => [`/d${name}/k10`, name !== '10' && `/d60/k${name}`]).filter(Boolean));
  const tab = await openTab(t, node.url);
  await (await tab.find('.entry', 'd60/')).focus();
  assert.ok(await scrolled(tab) > 0);
  await tab.press('Enter');
  await tab.sees('.entry', 'k69');
  assert.deepEqual([await scrolled(tab), await focused(tab)], [0, 'k10']);

  await tab.press('Enter');
  await tab.sees('#key pre');
  await tab.press('Escape');
  await tab.seesOnly('#drawer', []);
  assert.equal(await focused(tab), 'k10');

  await tab.visit('#');
  await tab.sees('.entry', 'd69/');
  assert.equal(await focused(tab), 'd60/');
  assert.ok(await scrolled(tab) > 0);
});

test('errors say what to do', async (t) => {
  const node = await startNode(t, ['--max-request-bytes=2000']);
  await node.call('kv/compaction', { revision: await node.put('k', 'v') });
  const tab = await openTab(t, await throughProxy(t, node));
  await tab.click('#quota button', 'Compact the history…');
  await tab.isRefused('already compacted');
  await tab.click('#question button', 'Cancel');

  await tab.click('#entries button', 'New key…');
  await tab.fill('#question input', 'new');
  await tab.fill('#question textarea', 'v'.repeat(3000));
  await tab.isRefused('higher --max-request-bytes');
  await tab.fill('#question textarea', 'v');
  await node.call('maintenance/alarm', { action: 'ACTIVATE', alarm: 'NOSPACE' });
  assert.doesNotMatch(await tab.isRefused('Compact the history'), /mvcc/);
  await node.kill();
  await tab.isRefused('This node does not answer. Nothing was changed.');
  await tab.seesOnly('.health', ['This node does not answer.']);
});

test('a click beside the drawer closes it, but a selection that ends there does not', async (t) => {
  const node = await startNode(t);
  await node.put('k', 'some text');
  const tab = await openTab(t, `${node.url}/#key=k`);
  const { x, y } = await (await tab.find('#key pre')).boundingBox();
  const { mouse } = tab.page;
  await mouse.move(x + 200, y + 20);
  await mouse.down();
  await mouse.move(100, y + 20);
  await mouse.up();
  assert.deepEqual(await tab.texts('#key h2'), ['k']);
  await mouse.click(100, y + 200);
  await tab.seesOnly('#drawer', []);
});
