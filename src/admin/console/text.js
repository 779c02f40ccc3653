// Makes any text safe to display: nothing in it is invisible, or changes the direction of other text.

const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/u;
/** Tabs, line ends, and the invisible parts of an emoji. */
const HARMLESS =
  /[\t\n]|\r\n|\p{Extended_Pictographic}\p{Emoji_Modifier}?\ufe0f?(?:\u200d(?=\p{Extended_Pictographic}))?/u;
const SPECIAL = new RegExp(`(${HARMLESS.source})|${INVISIBLE.source}`, "gu");
/** An escape sequence, or one character. */
const UNIT = /\\u\{\w{1,6}\}|./gsu;

/** @param {string} character */
const escapeCharacter = (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`;

/** Writes U+202E, for example, as `\u{202e}`. @param {string} text */
export const escapeInvisible = (text) =>
  text.replaceAll(SPECIAL, (match, harmless) => harmless ?? escapeCharacter(match));

/** In a name, other white space must not look like a space. @param {string} name */
export const escapeName = (name) => escapeInvisible(name.replaceAll(/[^\S ]/g, escapeCharacter));

/** @param {string} name */
const unitsOf = (name) => [...(escapeName(name).match(UNIT) ?? [])];

/** Chinese characters take two columns. @param {string} text */
const widthOf = (text) => text.replaceAll(/[\u2e80-\ud7a3\uff01-\uff60]/g, "..").length;

/** The first units that fit. @param {string[]} units @param {number} length */
function take(units, length) {
  let total = 0;
  return units.filter((unit) => (total += widthOf(unit)) <= length);
}

/** Escapes a name, and leaves out its middle, because names often differ at the end. @param {string} name @param {number} maxLength */
export function shorten(name, maxLength) {
  const start = unitsOf(name.slice(0, maxLength + 1));
  if (widthOf(start.join("")) <= maxLength) return start.join("");
  const end = unitsOf(name.slice(-maxLength)).reverse();
  return [...take(start, maxLength / 2), "…", ...take(end, maxLength / 2 - 1).reverse()].join("");
}
