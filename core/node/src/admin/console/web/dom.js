// Builds and updates elements. Strings always become text nodes: nothing here parses HTML.

import { CommandError } from './api.js';
import { printable } from './format.js';

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {{ elements: HTMLElement[], refresh?: () => Promise<unknown>, refreshMs?: number }} View */

/** @param {Child[]} children */
const present = (children) => children.filter((child) => child !== false && child !== null && child !== undefined);

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Partial<HTMLElementTagNameMap[Tag]>} properties or only the class
 * @param {Child[]} children
 */
export function h(tag, properties, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === 'string' ? properties && { className: properties } : properties);
  element.append(...present(children));
  return element;
}

/**
 * Sets custom properties. The Content-Security-Policy forbids `style` attributes, but not this.
 * @param {HTMLElement} element
 * @param {Record<string, number>} variables
 */
export function styled(element, variables) {
  for (const [name, value] of Object.entries(variables)) element.style.setProperty(`--${name}`, String(value || 0));
  return element;
}

/**
 * Makes the children of `parent` equal to those of `model`. Elements are reused, so that focus, selection and
 * scroll positions survive a refresh.
 * @param {HTMLElement} parent
 * @param {HTMLElement} model
 */
function patch(parent, model) {
  const fresh = [...model.childNodes];
  while (parent.childNodes.length > fresh.length) parent.lastChild?.remove();
  fresh.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) {
      parent.append(node);
    } else if (old instanceof HTMLElement && node instanceof HTMLElement && old.tagName === node.tagName) {
      for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
        const value = node.getAttribute(name);
        if (value === old.getAttribute(name)) continue;
        if (name === 'style') old.style.cssText = node.style.cssText;
        else if (value === null) old.removeAttribute(name);
        else old.setAttribute(name, value);
      }
      old.onclick = node.onclick;
      patch(old, node);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
}

/**
 * @param {HTMLElement} parent
 * @param {Child[]} children
 */
export const show = (parent, ...children) => patch(parent, h('div', '', ...children));

/** @type {Record<string, string>} */
const ADVICE = {
  NOPERM: 'This user lacks the permission.',
  MOVED: 'Another node serves this key: open the console of that node.',
};

/** @param {unknown} error */
export function problem(error) {
  const message = error instanceof Error ? error.message : String(error);
  if (!(error instanceof CommandError)) return h('p', { className: 'problem', role: 'alert' }, message);
  const advice = ADVICE[error.code];
  return h('p', { className: 'problem', role: 'alert' }, advice && h('b', '', advice, ' '), printable(message));
}

/**
 * Returns a function that fills `element` with the result of `load`, or with its error. Only the latest call
 * takes effect.
 * @param {HTMLElement} element
 */
export function filler(element) {
  let latest = 0;
  return async (/** @type {() => Promise<Child[]>} */ load) => {
    const own = ++latest;
    const children = await load().catch((error) => [problem(error)]);
    if (own === latest) show(element, ...children);
  };
}

/**
 * A part of a view that is loaded again and again. It stops asking after a denial, which ACL LOG records.
 * @param {() => Promise<Child[]>} load
 */
export function live(load) {
  const element = h('div', 'stack');
  const fill = filler(element);
  let isDenied = false;
  const noteDenial = (/** @type {unknown} */ error) => {
    isDenied = error instanceof CommandError && error.code === 'NOPERM';
    throw error;
  };
  return { element, refresh: async () => isDenied || fill(() => load().catch(noteDenial)) };
}

/**
 * @param {ReturnType<typeof live>[]} parts
 * @returns {View}
 */
export const viewOf = (...parts) => ({
  elements: parts.map((part) => part.element),
  refresh: () => Promise.all(parts.map((part) => part.refresh())),
});

/**
 * @param {string} title
 * @param {Child} aside
 * @param {Child[]} children
 */
export const card = (title, aside, ...children) =>
  h('section', { className: 'card', ariaLabel: title },
    h('header', '', h('h2', '', title), h('div', 'aside', aside)), ...children);

/** @param {[string, string][]} figures each with its label */
export const tiles = (...figures) =>
  h('div', 'tiles', ...figures.map(([label, value]) => h('div', 'tile', h('span', '', label), h('b', '', value))));

/**
 * @param {string[]} headings one that starts with `>` is aligned to the right
 * @param {Child[][]} rows
 * @param {string} empty the text in place of no rows
 */
export function table(headings, rows, empty = 'None.') {
  if (rows.length === 0) return h('p', 'empty', empty);
  const align = (/** @type {number} */ column) => (headings[column].startsWith('>') ? 'number' : '');
  return h('div', 'scroll', h('table', '',
    h('thead', '', h('tr', '', ...headings.map((text, column) => h('th', align(column), text.replace(/^>/, ''))))),
    h('tbody', '', ...rows.map((row) => h('tr', '', ...row.map((cell, column) => h('td', align(column), cell)))))));
}

/**
 * @param {string} text
 * @param {() => unknown} onclick
 */
export const button = (text, onclick) => h('button', { type: 'button', onclick }, text);

/**
 * @param {string} text
 * @param {'good' | 'warn' | 'bad' | 'plain'} tone
 */
export const badge = (text, tone) => h('span', `badge ${tone}`, text);

/** @param {number} index of a node or stage */
export const colour = (index) => `colour-${index % 9}`;

/**
 * @param {number} index
 * @param {Child} label
 */
export const swatch = (index, label) => h('span', 'swatch', h('i', colour(index)), label);

/**
 * A horizontal bar.
 * @param {{ share: number, index: number, title?: string }[]} parts
 */
export const bar = (...parts) =>
  h('div', 'bar', ...parts.map(({ share, index, title = '' }) =>
    styled(h('i', { className: colour(index), title }), { share })));

/**
 * A key or a value. At most `limit` bytes are shown.
 * @param {string} bytes
 * @param {number} limit
 * @param {number} length of the whole, if `bytes` is only its start
 */
export function data(bytes, limit = 200, length = bytes.length) {
  const shown = bytes.slice(0, limit);
  const note = length === 0 ? '(empty)' : length > shown.length && `… (${length} bytes)`;
  return h('code', '', printable(shown), note && h('em', '', note));
}

/**
 * @param {string} label
 * @param {[string | number, string][]} options each value with its text
 */
export const select = (label, options) =>
  h('select', { ariaLabel: label }, ...options.map(([value, text]) => h('option', { value: String(value) }, text)));

/**
 * Asks before an action. The dialog stays open and shows the error if the action fails.
 * @param {string} title
 * @param {string} verb
 * @param {Child[]} content
 * @param {() => Promise<string>} action returns the message to show
 */
export function confirmAction(title, verb, content, action) {
  const [dialog, outcome] = [h('dialog', { ariaLabel: title }), h('div', '')];
  const submit = h('button', 'primary', verb);
  const form = h('form', 'stack', h('h2', '', title), ...content, outcome,
    h('div', 'buttons', button('Cancel', () => dialog.close()), submit));
  dialog.append(form);
  dialog.onclose = () => dialog.remove();
  form.onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      const toast = h('p', { className: 'toast', role: 'status' }, await action());
      dialog.close();
      document.querySelector('.toast')?.remove();
      document.body.append(toast);
      setTimeout(() => toast.remove(), 6000);
    } catch (error) {
      show(outcome, problem(error));
      submit.disabled = false;
    }
  };
  document.body.append(dialog);
  dialog.showModal();
}
