// @ts-nocheck
// Numbers as text.

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

// Returns a number with three digits and a unit.
function scaled(number, units, step = 1000) {
  let unit = 0;
  while (number >= step * 0.9995 && unit < units.length - 1) {
    number /= step;
    unit += 1;
  }
  const digits = unit === 0 && units[0] !== 'µs' || number >= 99.95 ? 0 : number >= 9.995 ? 1 : 2;
  return `${number.toFixed(digits)}${units[unit] && ` ${units[unit]}`}`;
}

const whole = (number) => Number(number ?? 0).toLocaleString('en');
/** @type {(number: number, noun: string) => string} */
const counted = (number, noun) => `${whole(number)} ${noun}${number === 1 ? '' : 's'}`;
const rate = (number) => number < 9999.5 ? whole(Math.round(number)) : scaled(number, ['', 'k', 'M']);
const size = (bytes) => scaled(Number(bytes ?? 0), ['B', 'kB', 'MB', 'GB', 'TB']);
const latency = (us) => us == null ? '–' : scaled(us, ['µs', 'ms', 's']);
const idOf = (id) => BigInt.asUintN(64, BigInt(id ?? 0)).toString(16);

// Returns a span of time in its largest unit.
function span(seconds) {
  const units = [['d', 86400], ['h', 3600], ['min', 60]];
  const [unit, length] = units.find(([, length]) => seconds >= 2 * length) ?? ['s', 1];
  return `${Math.floor(Math.max(seconds, 0) / length)} ${unit}`;
}
