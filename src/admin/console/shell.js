// Puts values into a command so that a shell passes them on unchanged, by the rules of src/util/shell.rs.

/** @param {string} character */
const needsEscape = (character) => /[`\p{Cc}\p{Cf}]/u.test(character);

/** @param {string} character */
function escapeOctal(character) {
  if (!needsEscape(character) && !"'\\".includes(character)) return character;
  return [...new TextEncoder().encode(character)].map((it) => `\\${it.toString(8).padStart(3, "0")}`).join("");
}

/** @param {string} text */
function quote(text) {
  if (/^[\w.:@%/-]+$/.test(text)) return text;
  const characters = [...text];
  if (characters.some(needsEscape)) return `$'${characters.map(escapeOctal).join("")}'`;
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Each {name} follows its flag, or is positional.
 * @param {string} template @param {(name: string) => string} valueOf
 */
export function fillCommand(template, valueOf) {
  return template.replaceAll(/(?:(--[\w-]+) )?\{(\w+)\}/g, (_, flag, name) => {
    const value = valueOf(name);
    if (value.startsWith("-") && !flag && name !== "topic") return name.toUpperCase();
    if (value.startsWith("-")) return `${flag ?? "--topic"}=${quote(value)}`;
    return flag ? `${flag} ${quote(value)}` : quote(value);
  });
}
