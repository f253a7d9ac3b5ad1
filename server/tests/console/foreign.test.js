// Pages of other origins, which a node must not serve.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';

import { base64, startNode } from './support/cluster.js';
import { REBOUND, openTab } from './support/tab.js';

test('a foreign page cannot write', async (t) => {
  const node = await startNode(t);
  const server = createServer((_, reply) => reply.writeHead(200, { 'content-type': 'text/html' }).end('Page'));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const tab = await openTab(t, `http://127.0.0.1:${server.address().port}/`);
  // The browser sends this request without a CORS preflight, and only hides the reply from the page.
  const put = (url, body) => fetch(url, { method: 'POST', mode: 'no-cors', body }).catch(() => {}).then(() => {});
  await tab.page.evaluate(put, `${node.url}/v3/kv/put`, JSON.stringify({ key: base64('a') }));
  await node.waitForLog('refusing requests from web pages');
  assert.equal(await node.get('a'), null);
});

test('a foreign name for the node gets no console', async (t) => {
  const node = await startNode(t);
  const tab = await openTab(t, node.url.replace('127.0.0.1', REBOUND));
  await tab.sees('body', 'is not in --host-whitelist');
});
