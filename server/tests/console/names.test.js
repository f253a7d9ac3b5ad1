// A shown name leads back to its key.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { startNode } from './support/cluster.js';
import { testOnEveryRoute } from './support/routes.js';
import { openTab } from './support/tab.js';

const FAMILY = '👨\u200d👩\u200d👧';

/** Keys, and their names on the page. */
const NAMES = [
  [`/odd/${FAMILY}`, `/odd/${FAMILY}`],
  ['/odd/C:\\x64\\bin', '/odd/C:\\x64\\bin'],
  ['/odd/C:d\\bin', '/odd/C:d\\bin'],
  ['/odd/a\u200bb', '/odd/$\'a\\u200bb\''],
  ['/odd/a\\u200bb', '/odd/a\\u200bb'],
  ['/odd/\u00e9', '/odd/\u00e9'],
  ['/odd/e\u0301', '/odd/$\'e\\u0301\''],
  ['/odd/a ', '/odd/$\'a \''],
  [Buffer.concat([Buffer.from('/中文/'), Buffer.from([0xff, 0])]), '/中文/$\'\\xff\\x00\''],
];

async function assertOpens(tab, name, value) {
  await tab.seesOnly('#key pre', [`${value}\n`]);
  await tab.seesOnly('#key h2', [name]);
}

/** Runs in the page. Returns the distance of each slash in an element from the left. */
function slashPositions(element) {
  const texts = [element, ...element.querySelectorAll('*')].flatMap((node) => [...node.childNodes]).filter(({ data }) => data);
  return texts.flatMap((text) => [...text.data.matchAll('/')].map(({ index }) => {
    const range = document.createRange();
    range.setStart(text, index);
    range.setEnd(text, index + 1);
    return range.getBoundingClientRect().left;
  }));
}

testOnEveryRoute('a name that is typed as shown finds its key', async (t, urlOf) => {
  const node = await startNode(t);
  const tab = await openTab(t, await urlOf(node));
  await tab.sees('#changes', 'New changes appear here');
  for (const [at, [key]] of NAMES.entries()) await node.put(key, `value ${at}`);
  await tab.seesOnly('.change .name', NAMES.map(([, name]) => name).reverse());
  for (const [at, [, name]] of NAMES.entries()) {
    await tab.search(name);
    await assertOpens(tab, name, `value ${at}`);
    await tab.closeDrawer();
  }
});

test('a search finds a name of the present list, a directory that is also a key, and a deleted key', async (t) => {
  const node = await startNode(t);
  for (const key of ['/app/dir/', '/app/dir/中文', '/app/dir/丮', '/app/gone', '中文 elsewhere']) await node.put(key, 'v');
  await node.delete('/app/gone');
  const tab = await openTab(t, node.url);
  await tab.search('/app/gone');
  await tab.sees('.version', 'Deleted');
  await tab.closeDrawer();
  await tab.search('/app/dir/');
  await tab.seesOnly('.entry .name', ['(this key)', '中文', '丮']);
  // This prefix ends inside a character.
  await tab.visit('#prefix=/app/dir/%E4%B8');
  await tab.seesOnly('.entry .name', ['中文', '丮']);
  await tab.search('中文');
  await assertOpens(tab, '/app/dir/中文', 'v');
});

test('a new key lies in the shown directory, under the typed name', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  for (const directory of [`/${FAMILY}/`, '/C:\\x86\\bin/', '/a\u200b\n/']) {
    await tab.visit(`#prefix=${encodeURIComponent(directory)}`);
    await tab.sees('#entries p', 'No keys here');
    await tab.click('#entries button', 'New key…');
    await tab.append('#question input', 'new\\x41');
    await tab.confirm();
    assert.notEqual(await node.get(`${directory}new\\x41`), null, directory);
    await tab.seesOnly('.entry .name', ['new\\x41']);
  }
});

test('a long value is cut between two characters', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  await tab.sees('#changes', 'New changes appear here');
  for (const start of ['', 'a', 'ab']) await node.put('k', start + '中文'.repeat(200));
  await tab.seesCount('.change', 3);
  for (const preview of await tab.texts('.change .value')) assert.match(preview, /^a?b?[中文]{90,}…$/);
});

test('a link may be written by hand', async (t) => {
  const node = await startNode(t);
  const keys = ['/中文', 'a=b&c', '100%/x', 'a+b #c'];
  for (const key of keys) await node.put(key, `in ${key}`);
  const tab = await openTab(t, `${node.url}/#prefix=100%`);
  await tab.seesOnly('.entry .name', ['x']);
  for (const key of keys) {
    await tab.visit(`#key=${key}`);
    await assertOpens(tab, key, `in ${key}`);
  }
  await tab.visit('#key=/中文&rev=<b>');
  await tab.sees('#key', 'The history has no such version');
});

test('the quotes of a prefix do not become part of a new key', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, `${node.url}/#prefix=/a/my%20`);
  await tab.click('#entries button', 'New key…');
  await tab.append('#question input', 'my file');
  await tab.confirm();
  assert.notEqual(await node.get('/a/my file'), null);
});

test('the parts of a name in a right-to-left script stay in their order', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url);
  await tab.sees('#changes', 'New changes appear here');
  await node.put('/שלום/1/2', 'v', await node.grant(600));
  const assertInOrder = async (selector) => {
    const slashes = await (await tab.find(selector, 'שלום')).evaluate(slashPositions);
    assert.deepEqual(slashes, slashes.toSorted((a, b) => a - b), selector);
  };
  await assertInOrder('.change .name');
  await assertInOrder('.lease .name');
  await tab.click('.lease button', 'Revoke…');
  await assertInOrder('#question pre');
  await tab.click('#question button', 'Cancel');
  await tab.click('.change');
  await assertInOrder('#key h2');
  await tab.click('#key button', 'Delete…');
  await assertInOrder('#question p.mono');
});
