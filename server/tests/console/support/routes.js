// The ways from the browser to a node. Each returns the console's URL.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { test } from 'node:test';

import { freePort, startServer, temporaryFolder } from './processes.js';
import { eventually } from './waiting.js';

const MANUAL = new URL('../../../docs/reference/console.md', import.meta.url);

/** Starts nginx with the manual's lines, or without those for WebSockets. */
export async function throughProxy(t, node, { hasWebSockets = true } = {}) {
  const [location] = readFileSync(MANUAL, 'utf8').match(/^location \/ \{.*?^\}/ms);
  const lines = location.replace('http://10.0.0.1:2379', node.url).split('\n');
  const folder = temporaryFolder();
  const address = `127.0.0.1:${await freePort()}`;
  const buffers = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${folder}/${name};`);
  writeFileSync(`${folder}/nginx.conf`, `
    daemon off; master_process off; pid ${folder}/pid; events {}
    http {
      access_log off; ${buffers.join(' ')}
      server { listen ${address}; ${lines.filter((line) => hasWebSockets || !/upgrade/i.test(line)).join('\n')} }
    }`);
  startServer(t, 'nginx', ['-e', 'stderr', '-c', `${folder}/nginx.conf`]);
  await eventually(async () => assert.ok((await fetch(`http://${address}/health`)).ok));
  return `http://${address}`;
}

/** Runs a test directly, over TLS and through the proxy. `body` gets a function that returns a node's URL. */
export function testOnEveryRoute(name, body) {
  test(name, (t) => body(t, async (node) => node.url));
  test(`${name}, over TLS`, (t) => body(t, async (node) => node.tlsUrl));
  test(`${name}, through the proxy`, (t) => body(t, (node) => throughProxy(t, node)));
}

/** A network between the browser and a node that delays or loses what the test chooses. */
export class Link {
  #connections = new Set();
  #held = null;

  static async to(t, node) {
    const link = new Link();
    const server = createServer((browser) => link.#forward(browser, connect(new URL(node.url).port, '127.0.0.1')));
    await once(server.listen(await freePort(), '127.0.0.1'), 'listening');
    link.url = `http://127.0.0.1:${server.address().port}`;
    t.after(() => {
      server.close();
      link.cut();
    });
    return link;
  }

  #forward(browser, node) {
    const connection = { browser, node, isWebSocket: false };
    this.#connections.add(connection);
    for (const socket of [browser, node]) socket.on('error', () => {});
    browser.on('close', () => node.destroy());
    node.pipe(browser);
    browser.on('data', (bytes) => {
      connection.isWebSocket ||= bytes.includes('GET /v3/watch');
      if (!this.#held || !bytes.includes(this.#held.text)) return node.write(bytes);
      browser.pause();
      this.#held.request = { browser, node, bytes };
      this.#held = null;
    });
  }

  /** Holds back the next request with this text. Resolves, once that is sent, to the ways in which it can go on. */
  async hold(text) {
    const held = { text, request: null };
    this.#held = held;
    const { browser, node, bytes } = await eventually(() => held.request ?? assert.fail(`no request with ${text}`));
    const deliver = () => {
      node.write(bytes);
      browser.resume();
    };
    const deliverAndLoseReply = () => {
      node.unpipe(browser);
      node.once('data', () => browser.end('HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{')).resume();
      deliver();
    };
    return { deliver, deliverAndLoseReply };
  }

  /** Lets the open WebSockets fall silent, as if the node's machine had lost power. */
  silenceWebSockets() {
    for (const { browser, node, isWebSocket } of this.#connections) if (isWebSocket) node.unpipe(browser);
  }

  cut() {
    for (const { browser } of this.#connections) browser.destroy();
  }
}
