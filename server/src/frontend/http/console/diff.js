// The difference between two lists of lines, by the algorithm of Myers.

/** The most removed and added lines that one search covers. Its time and memory grow with their square. */
const MAX_EDITS = 500;

/**
 * @typedef {object} Step
 * @property {'kept' | 'removed' | 'added'} kind
 * @property {string} text The new line, unless it is removed.
 * @property {number} from The position in the old lines.
 */

/**
 * Returns the steps that turn the old lines into the new ones. They are the fewest possible up to `MAX_EDITS`.
 * @param {string[]} before
 * @param {string[]} after
 * @param {(line: string) => string} [essence] Returns the part of a line that counts.
 * @returns {Step[]}
 */
function diff(before, after, essence = (line) => line) {
  const old = before.map(essence);
  const fresh = after.map(essence);
  const inOld = new Set(old);
  const inFresh = new Set(fresh);
  // A line that only one side has cannot be kept. Without these, a rewritten value needs no search.
  const oldPositions = [...old.keys()].filter((at) => inFresh.has(old[at]));
  const freshPositions = [...fresh.keys()].filter((at) => inOld.has(fresh[at]));
  const pairs = commonLines(oldPositions.map((at) => old[at]), freshPositions.map((at) => fresh[at]));
  /** @type {Step[]} */
  const steps = [];
  let from = 0;
  let to = 0;
  const changeUpTo = (/** @type {number} */ oldEnd, /** @type {number} */ freshEnd) => {
    for (; from < oldEnd; from += 1) steps.push({ kind: 'removed', text: before[from], from });
    for (; to < freshEnd; to += 1) steps.push({ kind: 'added', text: after[to], from });
  };
  for (const [x, y] of pairs) {
    changeUpTo(oldPositions[x], freshPositions[y]);
    steps.push({ kind: 'kept', text: after[to], from });
    from += 1;
    to += 1;
  }
  changeUpTo(before.length, after.length);
  return steps;
}

/**
 * Returns the positions of the lines that both lists keep, in order. A search that reaches its limit is continued
 * from its best point, so the time stays linear.
 * @param {string[]} old
 * @param {string[]} fresh
 */
function commonLines(old, fresh) {
  const parts = [];
  let start = { x: 0, y: 0 };
  while (start.x < old.length && start.y < fresh.length) {
    const path = furthestPath(old, fresh, start);
    parts.push(pairsOn(path));
    start = path;
  }
  return parts.flat();
}

/**
 * @typedef {object} Path A way through both lists, whose last edit is followed by `run` equal lines.
 * @property {number} x The position in the old lines.
 * @property {number} y The position in the new lines.
 * @property {number} run
 * @property {Path | null} earlier
 */

/**
 * Returns the shortest path to the end of both lists, or else the one that gets furthest with `MAX_EDITS`.
 * @param {string[]} old
 * @param {string[]} fresh
 * @param {{ x: number, y: number }} start
 */
function furthestPath(old, fresh, start) {
  /** @type {(x: number, y: number, earlier: Path | null) => Path} */
  const slide = (x, y, earlier) => {
    let run = 0;
    while (x + run < old.length && old[x + run] === fresh[y + run]) run += 1;
    return { x: x + run, y: y + run, run, earlier };
  };
  const progress = (/** @type {Path} */ { x, y }) => Math.min(x, old.length) + Math.min(y, fresh.length);
  // The furthest path on each diagonal, from the most added lines to the most removed ones.
  let paths = [slide(start.x, start.y, null)];
  for (let edits = 0; ; edits += 1) {
    const best = paths.reduce((a, b) => progress(b) > progress(a) ? b : a);
    if (edits === MAX_EDITS || progress(best) === old.length + fresh.length) return best;
    const last = paths;
    paths = Array.from({ length: last.length + 1 }, (_, at) => {
      const removing = last[at - 1];
      const adding = last[at];
      if (!removing || adding && adding.x > removing.x) return slide(adding.x, adding.y + 1, adding);
      return slide(removing.x + 1, removing.y, removing);
    });
  }
}

/**
 * Returns the positions of the equal lines on a path.
 * @param {Path} end
 */
function pairsOn(end) {
  const pairs = [];
  for (let path = /** @type {Path | null} */ (end); path; path = path.earlier) {
    for (let back = 1; back <= path.run; back += 1) pairs.push([path.x - back, path.y - back]);
  }
  return pairs.reverse();
}
