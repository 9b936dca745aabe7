// Builds and updates elements. Text from others only ever becomes text: there is no HTML in any module.

export function h(tag, properties, ...children) {
  const isSvg = tag === 'svg' || tag === 'path';
  const element = isSvg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) element[name] = value;
    else if (name === 'width' || name === 'left') element.style[name] = value;
    else if (name === 'grow') element.style.flexGrow = value;
    else if (name === 'title') element.title = printable(value);
    else element.setAttribute(name, value === true ? '' : value);
  }
  const shown = children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);
  element.append(...shown.map((child) => (typeof child === 'string' ? printable(child) : child)));
  return element;
}

const HIDDEN = /[^\P{Cc}\n\t]|[\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;

/** Shows hidden characters, with which a name can look like another, as `palisade` does: `\u{202e}`. */
function printable(text) {
  return text.replace(HIDDEN, (hidden) => `\\u{${hidden.codePointAt(0).toString(16)}}`);
}

const HANDLERS = ['onchange', 'onclick', 'oninput', 'onsubmit'];

/** Gives `old` these children, and keeps elements that stay the same, with their focus and selection. */
export function update(old, children) {
  children.forEach((next, place) => {
    const before = old.childNodes[place];
    if (!before) return old.append(next);
    if (before.nodeName !== next.nodeName || before.id !== next.id) return before.replaceWith(next);
    if (before.nodeType === Node.TEXT_NODE) {
      if (before.data !== next.data) before.data = next.data;
      return;
    }
    if (before.nodeName === 'INPUT' && before.defaultValue !== next.defaultValue) {
      // A field does not change while somebody edits it. Afterwards, it no longer follows its attribute.
      if (before === document.activeElement) next.defaultValue = before.defaultValue;
      else before.value = next.value;
    }
    for (const { name } of [...before.attributes]) {
      if (name !== 'style' && !next.hasAttribute(name)) before.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (name !== 'style' && before.getAttribute(name) !== value) before.setAttribute(name, value);
    }
    if (before.style.cssText !== next.style.cssText) before.style.cssText = next.style.cssText;
    for (const handler of HANDLERS) before[handler] = next[handler];
    update(before, [...next.childNodes]);
  });
  while (old.childNodes.length > children.length) old.lastChild.remove();
}
