// Numbers and byte strings as text.

import { byteString } from './api.js';

/** What stands for a figure that does not exist. */
export const NONE = '–';

/** @param {number} value */
export const count = (value) => Math.round(value).toLocaleString('en-US');

/** @param {number} value */
export const rate = (value) => (value >= 10 || value === 0 ? count(value) : value < 0.1 ? '<0.1' : value.toFixed(1));

/** @param {number} share */
export const percent = (share) => (Number.isFinite(share) ? `${(share * 100).toFixed(1)} %` : NONE);

/**
 * @param {number} value
 * @param {[string, number][]} units each with its size, the smallest first
 */
function scaled(value, units) {
  if (!Number.isFinite(value)) return NONE;
  const [unit, size] = units.findLast(([, size]) => value >= size) ?? units[0];
  return `${(value / size).toFixed(size > 1 && value < 100 * size ? 1 : 0)} ${unit}`;
}

/** @param {number} value */
export const bytes = (value) =>
  scaled(value, [['B', 1], ['KiB', 2 ** 10], ['MiB', 2 ** 20], ['GiB', 2 ** 30], ['TiB', 2 ** 40]]);

/** @param {number} nanos */
export const duration = (nanos) =>
  scaled(nanos, [['ns', 1], ['µs', 1e3], ['ms', 1e6], ['s', 1e9], ['min', 60e9], ['h', 3600e9], ['d', 86400e9]]);

/** @param {number} unixMs */
export const time = (unixMs) =>
  new Date(unixMs).toLocaleString('en-GB', Date.now() - unixMs < 86400e3 ? { timeStyle: 'medium' } : {});

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

const UTF8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
/** A multi-byte sequence, or any other byte but printable ASCII. */
const SPECIAL = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]|\\/g;
/** Characters that are invisible or change the order of the text around them. */
const INVISIBLE = /[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/u;

/**
 * Shows a byte string unambiguously. Visible UTF-8 stays, a backslash is doubled, and other bytes become `\xNN`.
 * @param {string} data
 */
export function printable(data) {
  return data.replace(SPECIAL, (sequence) => {
    if (sequence === '\\') return '\\\\';
    const codes = Uint8Array.from(sequence, (byte) => byte.charCodeAt(0));
    const escaped = Array.from(codes, (code) => `\\x${code.toString(16).padStart(2, '0')}`).join('');
    try {
      const character = UTF8.decode(codes);
      return INVISIBLE.test(character) ? escaped : character;
    } catch {
      return escaped;
    }
  });
}

/**
 * The inverse of {@link printable}.
 * @param {string} text
 * @param {(byte: string) => string} [literal] what an escaped byte becomes
 */
export const typed = (text, literal = (byte) => byte) =>
  byteString(new TextEncoder().encode(text)).replace(/\\\\|\\x([0-9a-f]{2})/gi, (_, hex) =>
    literal(hex ? String.fromCharCode(parseInt(hex, 16)) : '\\'));
