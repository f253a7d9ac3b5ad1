// @ts-nocheck
// Charts over time, and the treemap.

// The longest time that a chart shows, and the shortest.
const CHART_MS = 5 * 60 * 1000;
const SHORT_CHART_MS = 60 * 1000;

// The age of the sample under the pointer, or null.
let pointed = null;

// Returns the next round number.
function roundUp(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return [1, 2, 3, 4, 5, 8, 10].map((step) => step * power).find((step) => step >= number * 0.999);
}

// Returns the time that the charts show.
function shownTime() {
  const age = samples.length ? samples.at(-1).time - samples[0].time : 0;
  return Math.min(Math.max(age, SHORT_CHART_MS), CHART_MS);
}

function pathOf(valueOf, top, isArea) {
  const [now, time] = [samples.at(-1)?.time, shownTime()];
  let path = '';
  let start = null;
  const close = (x) => isArea && start !== null ? `L${x} 100L${start} 100Z` : '';
  let last = 0;
  for (const sample of samples) {
    const value = valueOf(sample);
    const x = ((1 - (now - sample.time) / time) * 1000).toFixed(1);
    if (value == null) {
      path += close(last);
      start = null;
    } else {
      path += `${start === null ? 'M' : 'L'}${x} ${(100 - 100 * value / top).toFixed(1)}`;
      // A sample without neighbours is a dot.
      if (start === null) path += 'h0';
      start ??= x;
    }
    last = x;
  }
  return path + close(last);
}

// Draws the last minutes. Each line has a class and a function that returns its value.
function chart(lines, least, format, isArea) {
  const time = shownTime();
  const values = samples.flatMap((sample) => lines.map(({ value }) => value(sample) ?? 0));
  const top = roundUp(Math.max(least, ...values));
  const point = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointed = (1 - (event.clientX - left) / width) * time;
    showCharts();
  };
  const leave = () => {
    pointed = null;
    showCharts();
  };
  const draw = (isFill) => ({ kind, value }) =>
    h(`path.${kind}${isFill ? '.fill' : ''}`, { d: pathOf(value, top, isFill) });
  const label = (value) => format(value).replace(/\.0+(?= )/, '');
  const x = pointed === null ? -10 : (1 - pointed / time) * 1000;
  return h('div.chart', { onpointermove: point, onpointerleave: leave },
    h('svg', { viewBox: '0 0 1000 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      [0, 50, 100].map((y) => h('line.grid', { x1: 0, x2: 1000, y1: y, y2: y })),
      isArea && lines.map(draw(true)), lines.map(draw(false)),
      h('line.pointer', { x1: x, x2: x, y1: 0, y2: 100 })),
    h('span.top', null, label(top)), h('span.middle', null, label(top / 2)),
    h('span.from', null, `${span(time / 1000)} ago`), h('span.to', null, 'now'));
}

function sparkline(values) {
  const top = 1.2 * Math.max(1, ...values);
  const points = values.map((value, at) => `${at ? 'L' : 'M'}${100 - (values.length - 1 - at) * 100 / 59} ${19 - 18 * value / top}`);
  return h('svg.spark', { viewBox: '0 0 100 20', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    h('path', { d: points.join('') }));
}

// Divides a box among items, largest first, so that their boxes are as square as possible. This is
// the squarified treemap of Bruls, Huizing and van Wijk.
function divide(items, { x, y, w, h }) {
  const boxes = [];
  let rest = items.filter((item) => item.bytes > 0).sort((a, b) => b.bytes - a.bytes);
  while (rest.length && w > 0 && h > 0) {
    const area = w * h / rest.reduce((sum, item) => sum + item.bytes, 0);
    const side = Math.min(w, h);
    let [count, sum, best] = [0, 0, Infinity];
    for (const item of rest) {
      const depth = (sum + item.bytes) * area / side;
      const ratio = Math.max(rest[0].bytes * area / depth ** 2, depth ** 2 / (item.bytes * area));
      if (ratio > best) break;
      [count, sum, best] = [count + 1, sum + item.bytes, ratio];
    }
    const depth = sum * area / side;
    let offset = 0;
    for (const item of rest.slice(0, count)) {
      const length = item.bytes * area / depth;
      boxes.push(w < h
        ? { item, x: x + offset, y, w: length, h: depth }
        : { item, x, y: y + offset, w: depth, h: length });
      offset += length;
    }
    if (w < h) [y, h] = [y + depth, h - depth];
    else [x, w] = [x + depth, w - depth];
    rest = rest.slice(count);
  }
  return boxes;
}
