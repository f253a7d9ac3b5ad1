// Steps that repeat.

/** The shortest pause between two runs of a coalesced step. */
const COALESCE_MS = 250;

/** @type {(ms: number) => Promise<void>} */
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Returns a function that runs `step`. All calls during a run cause one more run after it, so runs never overlap, and
 * an older reply cannot replace a newer one. Nothing runs while the page waits for a login.
 * @param {() => unknown} step
 */
function coalesced(step) {
  let isRunning = false;
  let isWanted = false;
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isWanted && !isLoggedOut) {
        isWanted = false;
        await step();
        await pause(COALESCE_MS);
      }
    } finally {
      isRunning = false;
    }
  };
}

/**
 * Repeats a step until the session ends, with a pause after each run.
 * @param {() => unknown} step
 * @param {number} ms
 */
async function repeat(step, ms) {
  const { ended } = session;
  while (!ended.signal.aborted) {
    await step();
    await pause(ms);
  }
}
