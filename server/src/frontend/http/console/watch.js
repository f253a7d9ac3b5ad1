// Watches that outlast their connections.
//
// Invariant: each event since the start of a watch reaches its listener once, or lies in a reported gap.

/** The most events that a watch takes in a second. It skips the others. */
const MAX_EVENTS = 500;
/** The silence after which a watch opens a new connection, because a dead one is silent too. */
const MAX_SILENCE_MS = 20_000;
const RECONNECT_MS = 1000;

/**
 * @typedef {{ type?: string, kv: { key: string, value?: string, mod_revision: string } }} WatchEvent
 *
 * @typedef {object} Gap Revisions whose events are not delivered.
 * @property {'skipped' | 'compacted' | 'replaced'} cause
 * @property {number} first
 * @property {number} last
 *
 * @typedef {object} Listener
 * @property {() => void} connected
 * @property {(events: WatchEvent[]) => void} changed
 * @property {(gap: Gap) => void} missed
 * @property {(error: unknown) => void} failed The watch tries again afterwards.
 */

/** A watch of a range of keys, which lasts until it is closed or the session ends. */
class Watch {
  #closed = new AbortController();
  #signal = AbortSignal.any([this.#closed.signal, session.ended.signal]);
  #range;
  #listener;
  /** The first revision that is not delivered yet, or 0 to begin at the present. */
  #next;
  #clusterId = '';
  #isOverrun = false;

  /**
   * @param {string} key
   * @param {string} end
   * @param {number} first The first revision, or 0 to begin at the present.
   * @param {Listener} listener
   */
  constructor(key, end, first, listener) {
    this.#range = { key: btoa(key), range_end: btoa(end) };
    this.#next = first;
    this.#listener = listener;
    this.#run();
  }

  close() {
    this.#closed.abort();
  }

  async #run() {
    while (!this.#signal.aborted) {
      const connection = new AbortController();
      try {
        // This read is linearizable, so a member that lags cannot be taken for a restored cluster.
        const { header } = await call('kv/range', { key: this.#range.key, count_only: true }, MAX_SILENCE_MS);
        if (this.#signal.aborted) return;
        this.#chooseStart(Number(header.revision), header.cluster_id);
        await this.#follow(connection);
      } catch (error) {
        if (!this.#signal.aborted && !connection.signal.aborted) this.#listener.failed(error);
      }
      connection.abort();
      await pause(RECONNECT_MS);
    }
  }

  /**
   * Resumes after the last delivered revision if that is possible, and else at the present.
   * @param {number} revision
   * @param {string} clusterId
   */
  #chooseStart(revision, clusterId) {
    this.#clusterId ||= clusterId;
    if (clusterId !== this.#clusterId || revision + 1 < this.#next) this.#skip('replaced', revision);
    else if (this.#isOverrun && this.#next <= revision) this.#skip('skipped', revision);
    this.#next ||= revision + 1;
    this.#clusterId = clusterId;
    this.#isOverrun = false;
  }

  /**
   * @param {Gap['cause']} cause
   * @param {number} last
   */
  #skip(cause, last) {
    this.#listener.missed({ cause, first: this.#next, last });
    this.#next = last + 1;
  }

  /**
   * Delivers events until the connection ends, falls silent, or brings too many.
   * @param {AbortController} connection
   */
  async #follow(connection) {
    // The progress report keeps a quiet watch ahead of compactions.
    const requests = [{ create_request: { ...this.#range, start_revision: this.#next } }, { progress_request: {} }];
    const signal = AbortSignal.any([this.#signal, connection.signal]);
    const abortLater = () => setTimeout(() => connection.abort(), MAX_SILENCE_MS);
    let timer = abortLater();
    let second = { start: performance.now(), events: 0 };
    for await (const reply of messages('watch', requests, signal)) {
      clearTimeout(timer);
      timer = abortLater();
      if (reply.canceled) return this.#cancel(reply);
      this.#deliver(reply);
      if (performance.now() - second.start > 1000) second = { start: performance.now(), events: 0 };
      second.events += reply.events?.length ?? 0;
      this.#isOverrun = second.events > MAX_EVENTS;
      if (this.#isOverrun) return;
    }
  }

  /** @param {{ created?: boolean, events?: WatchEvent[], header: { revision: string } }} reply */
  #deliver({ created, events = [], header }) {
    if (created) return this.#listener.connected();
    const revision = events.at(-1)?.kv.mod_revision ?? header.revision;
    this.#next = Math.max(this.#next, Number(revision) + 1);
    if (events.length) this.#listener.changed(events);
  }

  /**
   * Skips compacted revisions, or fails with any other reason for which the node has cancelled the watch.
   * @param {{ compact_revision?: string, cancel_reason?: string }} reply
   */
  #cancel({ compact_revision: compacted, cancel_reason: reason }) {
    if (!compacted) throw new Refusal(reason ?? 'The node has cancelled the watch.');
    this.#skip('compacted', Math.max(Number(compacted) - 1, this.#next));
  }
}
