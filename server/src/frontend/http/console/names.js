// Keys and values as text that people read and type. Bytes are strings with one character for each
// byte, as atob returns them.
//
// Invariant: `keyOf(nameOf(key))` is `key`. Ordinary text, backslashes included, stands for itself. A
// part of a key, between two slashes, that cannot be read or typed is quoted as in a shell: $'a\x00'.

const PICTURE = String.raw`\p{Extended_Pictographic}[\p{Emoji_Modifier}\ufe0f]?`;
/** An emoji. Its hidden characters are visible, because they join or modify pictures. */
const EMOJI = String.raw`\u{1f3f4}[\u{e0061}-\u{e007a}]{4,6}\u{e007f}|${PICTURE}(?:\u200d${PICTURE})*|[#*\d]\ufe0f\u20e3`;
/** Characters that cannot be seen, or that change the order of others. */
const HIDDEN = String.raw`[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]`;

// These capture an emoji, or else match a character to escape. In a name, that includes spaces that look like U+0020.
const HIDDEN_IN_TEXT = new RegExp(`(${EMOJI})|${HIDDEN}`, 'gu');
const HIDDEN_IN_NAME = new RegExp(String.raw`(${EMOJI})|${HIDDEN}|(?! )\p{Zs}`, 'gu');
/** In a name that is not in Unicode's composed form, the combining characters are escaped too. */
const HIDDEN_IN_DECOMPOSED = new RegExp(String.raw`${HIDDEN_IN_NAME.source}|[\p{M}\u1100-\u11ff]`, 'gu');

const QUOTED = /^\$'(.*)'$/s;
const ESCAPE = /\\(?:x([\da-fA-F]{2})|u([\da-fA-F]{4})|U(00(?:0[\da-fA-F]|10)[\da-fA-F]{4})|([\\']))/g;
const PRINTABLE_ASCII = /^[\x20-\x7e]*$/;

const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** @type {(byte: string) => string} */
const hex = (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`;

/**
 * Returns the text in some bytes, or null if they are no text.
 * @param {string} bytes
 */
function textOf(bytes) {
  if (PRINTABLE_ASCII.test(bytes)) return bytes;
  try {
    return utf8.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/** @param {string} text */
function bytesOf(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
}

/** @param {string} character */
function escapeCharacter(character) {
  const code = character.codePointAt(0) ?? 0;
  if (code < 0x80) return hex(character);
  return code > 0xffff ? `\\U${code.toString(16).padStart(8, '0')}` : `\\u${code.toString(16).padStart(4, '0')}`;
}

/**
 * Returns bytes for people to read, with escapes for hidden characters and for bytes that are no text.
 * @param {string} bytes
 * @param {RegExp} [hidden]
 */
function readable(bytes, hidden = HIDDEN_IN_TEXT) {
  if (PRINTABLE_ASCII.test(bytes)) return bytes;
  const text = textOf(bytes);
  if (text === null) return bytes.replace(/[^\x20-\x7e]/g, hex);
  return text.replace(hidden, (character, emoji) => emoji ?? escapeCharacter(character));
}

/**
 * Returns one line of a value for people to read. It keeps its tabs.
 * @param {string} bytes
 */
function readableLine(bytes) {
  return bytes.split('\t').map((part) => readable(part)).join('\t');
}

/**
 * Returns the start of a value for people to read. It ends between two characters.
 * @param {string} bytes
 * @param {number} length
 */
function preview(bytes, length) {
  if (bytes.length <= length) return readable(bytes);
  const cutCharacter = /[\xc2-\xf4][\x80-\xbf]{0,3}$/;
  return `${readable(bytes.slice(0, length).replace(cutCharacter, ''))}…`;
}

/**
 * Returns the name under which the page shows a key, a prefix, or their last parts.
 * @param {string} key
 */
function nameOf(key) {
  const nameOfPart = (/** @type {string} */ part) => {
    const text = textOf(part);
    // A letter and a combining accent look like the one character that a keyboard types.
    const hidden = text === text?.normalize() ? HIDDEN_IN_NAME : HIDDEN_IN_DECOMPOSED;
    const name = readable(part, hidden);
    const isPlain = name === text && name === name.trim() && !QUOTED.test(name);
    return isPlain ? name : `$'${readable(part.replace(/[\\']/g, '\\$&'), hidden)}'`;
  };
  return key.split('/').map(nameOfPart).join('/');
}

/**
 * Returns the bytes of a text with the escapes of `readable`.
 * @param {string} text
 */
function unescaped(text) {
  return bytesOf(text).replace(ESCAPE, (_, byte, short, long, itself) => {
    if (byte) return String.fromCharCode(parseInt(byte, 16));
    return itself ?? bytesOf(String.fromCodePoint(parseInt(short ?? long, 16)));
  });
}

/**
 * Returns the key that a name stands for.
 * @param {string} name
 */
function keyOf(name) {
  return name.split('/').map((part) => QUOTED.test(part) ? unescaped(part.slice(2, -1)) : bytesOf(part)).join('/');
}

/**
 * Returns the end of the range of all keys with a prefix.
 * @param {string} prefix
 */
function endOf(prefix) {
  const head = prefix.replace(/\xff+$/, '');
  return head && head.slice(0, -1) + String.fromCharCode(head.charCodeAt(head.length - 1) + 1) || '\0';
}

/**
 * Returns the directory in which a key or a prefix lies. A directory lies in itself.
 * @param {string} key
 */
function directoryOf(key) {
  return key.slice(0, key.lastIndexOf('/') + 1);
}
