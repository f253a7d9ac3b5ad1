// Bytes and numbers as text. Bytes are strings with one character for each byte, as atob returns
// them.

// Characters that cannot be seen, or that change the order of others.
const HIDDEN = /[\p{C}\p{Zl}\p{Zp}]/gu;
const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

const hex = (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`;

// Returns the text in some bytes, or null if they are no text.
function textOf(bytes) {
  try {
    return utf8.decode(Uint8Array.from(bytes, (char) => char.charCodeAt(0)));
  } catch {
    return null;
  }
}

// Returns bytes for people to read. Hidden characters except those in `kept` are escaped.
function readable(bytes, kept = '') {
  const escaped = (char) => char.codePointAt(0) < 256 ? hex(char) : `\\u{${char.codePointAt(0).toString(16)}}`;
  const text = textOf(bytes);
  if (text === null) return bytes.replace(/[^\x20-\x7e]/g, hex);
  return text.replace(HIDDEN, (char) => kept.includes(char) ? char : escaped(char));
}

// Returns the bytes of a text in which \xNN stands for any byte.
function bytesOf(text, escapes = false) {
  const bytes = Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
  if (!escapes) return bytes;
  return bytes.replace(/\\x([0-9a-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
}

// Returns the end of the range of all keys with a prefix.
function endOf(prefix) {
  const head = prefix.replace(/\xff+$/, '');
  return head && head.slice(0, -1) + String.fromCharCode(head.charCodeAt(head.length - 1) + 1) || '\0';
}

// Indents JSON and changes nothing else. Returns other text as it is.
function indented(text) {
  try {
    if (!/^\s*[[{]/.test(text) || JSON.parse(text) === null) return text;
  } catch {
    return text;
  }
  let depth = 0;
  const line = () => `\n${'  '.repeat(depth)}`;
  const tokens = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g;
  return text.replace(tokens, (token) => {
    if ('{['.includes(token)) return token + (depth += 1, line());
    if ('}]'.includes(token)) return (depth -= 1, line()) + token;
    if (token === ',') return token + line();
    if (token === ':') return ': ';
    return token.trim();
  });
}

// Returns a command for a shell. Each word is given as bytes.
function command(...words) {
  if (words.some((word) => word.includes('\0'))) {
    return '# A key with a zero byte cannot be given on a command line.';
  }
  const quoted = (word) => {
    if (/^[\w@%+=:,./-]+$/.test(word)) return word;
    const text = textOf(word);
    if (text === null || text.search(HIDDEN) >= 0) {
      return `$'${word.replace(/[^\x20-\x7e]|['\\]/g, hex)}'`;
    }
    return `'${text.replaceAll("'", "'\\''")}'`;
  };
  const { protocol, host } = location;
  const isDefault = ['127.0.0.1:2379', 'localhost:2379'].includes(host) && protocol === 'http:';
  const endpoint = isDefault ? [] : ['--endpoints', protocol === 'http:' ? host : `https://${host}`];
  const login = user ? ['--user', bytesOf(user)] : [];
  return ['varvectl', ...endpoint, ...login, ...words].map(quoted).join(' ');
}

/**
 * Returns keys and values as words of a command, so that none is taken for a flag.
 * @param {...string} words
 */
function operands(...words) {
  return words.some((word) => word.startsWith('-')) ? ['--', ...words] : words;
}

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
