// The heat map of the load by time and slot, and the hottest keys.

import { call } from './api.js';
import { bar, card, data, h, live, select, table } from './dom.js';
import { percent, rate, sum, time } from './format.js';

/** @typedef {[name: string | null, length: number, slot: number, reads: number, writes: number]} HotKey */

const COLUMNS_MAX = 120;
/** The resolution of the server's history. */
const COLUMN_SECONDS_MIN = 10;
const BANDS = 256;
const BAND_SLOTS = 64;
const KEYS_SHOWN = 10;
/** A key with a smaller share of the requests is only noise of the sampling. */
const SHARE_MIN = 0.001;
/** From no load to the highest. The legend in console.css has the same colours. */
const RAMP = [[15, 20, 38], [66, 30, 112], [176, 50, 110], [245, 125, 40], [253, 240, 160]];

/** @param {number} level from 0 to 1 */
function heat(level) {
  const position = level * (RAMP.length - 1);
  const step = Math.min(Math.floor(position), RAMP.length - 2);
  return RAMP[step].map((low, channel) => low + (RAMP[step + 1][channel] - low) * (position - step));
}

/**
 * @param {HTMLCanvasElement} canvas
 * @param {number[][]} rates by column and band
 * @param {number} peak
 */
function draw(canvas, rates, peak) {
  const image = new ImageData(rates.length, BANDS);
  rates.forEach((bands, column) => bands.forEach((value, band) => {
    image.data.set([...heat(Math.sqrt(value / peak) || 0), 255], 4 * (band * rates.length + column));
  }));
  Object.assign(canvas, { width: rates.length, height: BANDS });
  canvas.getContext('2d')?.putImageData(image, 0, 0);
}

/** @returns {import('./dom.js').View} */
export function loadView() {
  const period = select('Period', [[600, '10 minutes'], [3600, '1 hour'], [21600, '6 hours'], [86400, '1 day'], [604800, '7 days']]);
  const kind = select('Requests', [['all', 'reads and writes'], ['reads', 'reads'], ['writes', 'writes']]);
  const nodes = select('Nodes', [['all', 'all nodes'], ['own', 'this node']]);
  const gap = h('span', 'hint');
  const canvas = h('canvas', { role: 'img', ariaLabel: 'Requests by time and slot' });
  const [since, highest, pointed] = [h('span', ''), h('span', ''), h('span', '')];
  const heat = h('div', 'heat',
    h('div', 'axis', ...['slot 0', '4096', '8192', '12288', '16383'].map((text) => h('span', '', text))), canvas,
    h('div', 'axis', since, pointed, h('span', 'buttons', '0', h('i', 'ramp'), highest), h('span', '', 'now')));
  heat.hidden = true;
  const map = card('Heat map', h('span', 'buttons', gap, nodes, kind, period), heat);

  const hottest = live(async () => {
    const seconds = Number(period.value);
    const columns = Math.min(COLUMNS_MAX, seconds / COLUMN_SECONDS_MIN);
    const columnSeconds = seconds / columns;
    const reply = await call('PINION', 'KEYVIZ', columns, columnSeconds * 1000, ...(nodes.value === 'all' ? ['ALL'] : []));
    const [reads, writes, keys, missing] = /** @type {[number[][], number[][], HotKey[], number?]} */ (reply);
    gap.textContent = missing ? `No answer from ${missing} of the nodes` : '';
    const chosen = (/** @type {number} */ read, /** @type {number} */ written) =>
      (kind.value === 'writes' ? 0 : read) + (kind.value === 'reads' ? 0 : written);
    const rates = reads.map((bands, at) => bands.map((read, band) => chosen(read, writes[at][band]) / columnSeconds));
    const peak = Math.max(...rates.map((bands) => Math.max(...bands)));
    const start = Date.now() - seconds * 1000;
    draw(canvas, rates, peak);
    heat.hidden = false;
    since.textContent = time(start);
    highest.textContent = `${rate(peak)}/s per ${BAND_SLOTS} slots`;
    canvas.onmouseleave = () => pointed.replaceChildren();
    canvas.onmousemove = ({ offsetX, offsetY }) => {
      const column = Math.floor((offsetX / canvas.clientWidth) * columns);
      const band = Math.floor((offsetY / canvas.clientHeight) * BANDS);
      const slots = `slots ${band * BAND_SLOTS}–${(band + 1) * BAND_SLOTS - 1}`;
      pointed.textContent = `${time(start + column * columnSeconds * 1000)}, ${slots}: ${rate(rates[column]?.[band] ?? 0)}/s`;
    };

    const total = sum(rates.map(sum)) * columnSeconds;
    const share = (/** @type {HotKey} */ key) => Math.min(1, chosen(key[3], key[4]) / total);
    const hot = keys.filter((key) => share(key) >= SHARE_MIN).sort((a, b) => share(b) - share(a));
    const rows = hot.slice(0, KEYS_SHOWN).map((key) => {
      const [name, length, slot, read, written] = key;
      return [
        name === null ? h('span', 'hint', 'hidden: this user may not read the key') : data(name, name.length, length),
        String(slot), rate(read / seconds), rate(written / seconds), percent(share(key)), bar({ share: share(key), index: 1 }),
      ];
    });
    return [card('Hottest keys', 'estimated from samples, averaged over the period',
      table(['Key', '>Slot', '>Reads/s', '>Writes/s', '>Share', ''], rows,
        `No key has ${percent(SHARE_MIN)} of the requests in this period.`))];
  });
  nodes.onchange = period.onchange = kind.onchange = hottest.refresh;
  return { elements: [map, hottest.element], refresh: hottest.refresh, refreshMs: COLUMN_SECONDS_MIN * 1000 };
}
