// Real nodes, and their clients beside the console. `VARVE` and `VARVECTL` name the programs.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { promisify } from 'node:util';

import { freePort, kill, startServer, temporaryFolder } from './processes.js';
import { PATIENCE_MS, eventually } from './waiting.js';

const BUILT = resolve(import.meta.dirname, '../../../../target/debug');
const { VARVE = join(BUILT, 'varve'), VARVECTL = join(BUILT, 'varvectl') } = process.env;

export const base64 = (bytes) => Buffer.from(bytes).toString('base64');

/** Runs a command that the console shows, as a user would. Returns its output. */
export async function runShown(command, input = '') {
  const env = { ...process.env, PATH: `${dirname(VARVECTL)}:${process.env.PATH}`, VARVECTL_COMMAND_TIMEOUT: '60s' };
  const running = promisify(execFile)('bash', ['-c', command], { env, timeout: PATIENCE_MS });
  running.child.stdin.on('error', () => {}).end(input);
  return (await running).stdout;
}

class Member {
  #t;
  #process;
  #token = '';

  constructor(t, name, ports) {
    this.#t = t;
    this.name = name;
    this.url = `http://127.0.0.1:${ports.client}`;
    this.tlsUrl = `https://127.0.0.1:${ports.tls}`;
    this.peerUrl = `http://127.0.0.1:${ports.peer}`;
    this.folder = temporaryFolder();
    this.flags = [];
  }

  spawn() {
    this.#process = startServer(this.#t, VARVE, [
      `--name=${this.name}`,
      `--data-dir=${this.folder}/data`,
      `--listen-client-urls=${this.url},${this.tlsUrl}`,
      `--advertise-client-urls=${this.url}`,
      `--listen-peer-urls=${this.peerUrl}`,
      `--initial-advertise-peer-urls=${this.peerUrl}`,
      '--auto-tls',
      '--wal-segment-mib=4',
      '--bcrypt-cost=4',
      '--console=read-write',
      ...this.flags,
    ]);
  }

  async waitUntilHealthy() {
    await eventually(async () => assert.ok((await this.#fetch('/health')).ok));
  }

  async restart() {
    this.spawn();
    await this.waitUntilHealthy();
  }

  async kill() {
    await kill(this.#process);
  }

  /** Gives the next start other client ports. Returns the function that brings the former ones back. */
  async moveToOtherPorts() {
    const { url, tlsUrl } = this;
    this.url = `http://127.0.0.1:${await freePort()}`;
    this.tlsUrl = `https://127.0.0.1:${await freePort()}`;
    return () => Object.assign(this, { url, tlsUrl });
  }

  async waitForLog(text) {
    await eventually(() => assert.ok(this.#process.log.includes(text), text));
  }

  async pause() {
    this.#process.kill('SIGSTOP');
    await eventually(() => assert.match(readFileSync(`/proc/${this.#process.pid}/stat`, 'utf8'), /\) T /));
  }

  resume() {
    this.#process.kill('SIGCONT');
  }

  #fetch(path, options) {
    // A kept connection would fail the first request after a restart.
    const headers = { connection: 'close', ...this.#token && { authorization: this.#token } };
    return fetch(this.url + path, { headers, signal: AbortSignal.timeout(PATIENCE_MS), ...options });
  }

  /** Returns the reply to a request of the JSON API, which must succeed. */
  async call(path, body = {}) {
    const reply = await this.#fetch(`/v3/${path}`, { method: 'POST', body: JSON.stringify(body) });
    const text = await reply.text();
    assert.ok(reply.ok, `${path}: ${text}`);
    return JSON.parse(text);
  }

  async metric(name) {
    const page = await (await this.#fetch('/metrics')).text();
    return Number(page.match(new RegExp(`^${name} (.*)`, 'm'))[1]);
  }

  /** Puts a key, and returns the revision. */
  async put(key, value, lease) {
    const { header } = await this.call('kv/put', { key: base64(key), value: base64(value), lease });
    return Number(header.revision);
  }

  /** Puts many keys, in few transactions. */
  async putAll(keys) {
    for (let at = 0; at < keys.length; at += 100) {
      const success = keys.slice(at, at + 100).map((key) => ({ request_put: { key: base64(key), value: base64('v') } }));
      await this.call('kv/txn', { success });
    }
  }

  /** Returns a key's value, version and lease, or null. */
  async get(key) {
    const { kvs: [found] = [] } = await this.call('kv/range', { key: base64(key) });
    if (!found) return null;
    const bytes = Buffer.from(found.value ?? '', 'base64');
    return { bytes, value: bytes.toString(), version: Number(found.version), lease: found.lease };
  }

  async delete(key) {
    await this.call('kv/deleterange', { key: base64(key) });
  }

  async grant(seconds) {
    return (await this.call('lease/grant', { TTL: seconds })).ID;
  }

  async isLeader() {
    const { header, leader } = await this.call('maintenance/status');
    return leader === header.member_id;
  }

  /** Adds root, and joe who may use the keys below `/public/`. Both have the password `pw`. Goes on as root. */
  async enableUsers() {
    const perm = { permType: 'READWRITE', key: base64('/public/'), range_end: base64('/public0') };
    for (const name of ['root', 'joe']) {
      await this.call('auth/user/add', { name, password: 'pw' });
      await this.call('auth/role/add', { name });
      await this.call('auth/user/grant', { user: name, role: name });
    }
    await this.call('auth/role/grant', { name: 'joe', perm });
    await this.call('auth/enable');
    await this.#logIn('pw');
  }

  async changeRootsPassword(password) {
    await this.call('auth/user/changepw', { name: 'root', password });
    await this.#logIn(password);
  }

  async #logIn(password) {
    this.#token = '';
    this.#token = (await this.call('auth/authenticate', { name: 'root', password })).token;
  }
}

/** Starts a cluster, and returns its members once they serve. */
export async function startCluster(t, count, flags = []) {
  const members = [];
  for (let number = 1; number <= count; number += 1) {
    members.push(new Member(t, `n${number}`, { client: await freePort(), tls: await freePort(), peer: await freePort() }));
  }
  const list = members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(',');
  for (const member of members) {
    member.flags = [`--initial-cluster=${list}`, ...flags];
    member.spawn();
  }
  for (const member of members) await member.waitUntilHealthy();
  return members;
}

export async function startNode(t, flags = []) {
  const [node] = await startCluster(t, 1, flags);
  return node;
}
