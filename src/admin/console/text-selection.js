// Keeps text selected while the elements that show it are replaced.

/** The child indexes that lead from `root` to a node in it. @param {Node} root @param {Node} node @returns {number[]} */
function pathTo(root, node) {
  const parent = node.parentNode;
  if (node === root || !parent) return [];
  return [...pathTo(root, parent), Array.prototype.indexOf.call(parent.childNodes, node)];
}

/** Returns a function that finds the node in the same place. @param {Node} root @param {Node} node */
function locate(root, node) {
  if (!root.contains(node)) return () => node;
  const path = pathTo(root, node);
  return () => path.reduce((/** @type {Node | undefined} */ it, index) => it?.childNodes[index], root);
}

/** @param {Node} node */
const lengthOf = (node) => node.nodeValue?.length ?? node.childNodes.length;

/** The selection ends if its text has changed. @param {Node} root @param {() => void} replaceChildren */
export function keepSelection(root, replaceChildren) {
  const selection = getSelection();
  const { anchorNode, anchorOffset = 0, focusNode, focusOffset = 0 } = selection ?? {};
  const isAffected = anchorNode && focusNode && (root.contains(anchorNode) || root.contains(focusNode));
  if (!selection || selection.isCollapsed || !isAffected) return replaceChildren();
  const text = String(selection);
  const ends = [locate(root, anchorNode), locate(root, focusNode)];
  replaceChildren();
  const [anchor, focus] = ends.map((find) => find());
  if (anchor && focus && anchorOffset <= lengthOf(anchor) && focusOffset <= lengthOf(focus)) {
    selection.setBaseAndExtent(anchor, anchorOffset, focus, focusOffset);
  }
  if (String(selection) !== text) selection.removeAllRanges();
}
