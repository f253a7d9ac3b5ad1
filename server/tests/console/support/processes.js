// The ports, folders and processes of a test, which go when the test ends.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

// These ports lie above those of the tests in Rust, and below those that Linux takes for outgoing connections.
const FIRST_PORT = 22_000;
const PORTS = 9000;
// Concurrent test files begin their search at ports that are far apart.
let given = process.pid * 397;

const children = new Set();
const folders = [];

process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL');
  for (const folder of folders) rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

/** Returns a free port that this process uses only once. */
export async function freePort() {
  for (;;) {
    given += 1;
    const port = FIRST_PORT + given % PORTS;
    const probe = createServer().listen(port, '127.0.0.1');
    const isFree = await once(probe, 'listening').then(() => true, () => false);
    await probe[Symbol.asyncDispose]().catch(() => {});
    if (isFree) return port;
  }
}

export function temporaryFolder() {
  const folder = mkdtempSync(join(tmpdir(), 'varve-console-'));
  folders.push(folder);
  return folder;
}

/** Starts a server, whose `log` has its output. If the test fails, its report has the last lines. */
export function startServer(t, program, flags) {
  const child = spawn(program, flags, { stdio: ['ignore', 'ignore', 'pipe'] });
  child.log = '';
  child.stderr.on('data', (text) => { child.log += text; });
  children.add(child);
  t.after(async () => {
    if (!t.passed) t.diagnostic(`${program}: ${child.log.slice(-1500)}`);
    await kill(child);
  });
  return child;
}

export async function kill(child) {
  if (children.delete(child) && child.kill('SIGKILL')) await once(child, 'exit');
}
