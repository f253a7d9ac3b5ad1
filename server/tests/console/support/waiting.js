// Waiting for a condition, with a limit.

import { setTimeout } from 'node:timers/promises';

/** The limit of each wait. It only catches a hang. */
export const PATIENCE_MS = 60_000;

/** Repeats `attempt` until it no longer throws, and returns its result. Throws its last error at the limit. */
export async function eventually(attempt) {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (performance.now() > deadline) throw error;
    }
    await setTimeout(30);
  }
}
