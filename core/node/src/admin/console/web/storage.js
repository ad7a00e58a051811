// The LSM trees and caches of this node, summed over its cores.

import { call, fields } from './api.js';
import { bar, card, h, live, problem, table, tiles, viewOf } from './dom.js';
import { NONE, bytes, count, duration, percent, printable, sum } from './format.js';

/** @typedef {Record<string, number> & { levels: number[][], groups: number[][], damages: string[] }} Core */

const GROUPS_SHOWN = 8;

/** @param {number} factor */
const times = (factor) => (Number.isFinite(factor) ? `${factor.toFixed(2)}×` : NONE);

async function storage() {
  const cores = /** @type {Core[]} */ (/** @type {unknown[]} */ (await call('PINION', 'STORAGE')).map(fields));
  const total = (/** @type {string[]} */ ...names) => sum(cores.flatMap((core) => names.map((name) => core[name])));
  const levels = cores[0].levels.map((figures, level) =>
    figures.map((_, column) => sum(cores.map((core) => core.levels[level][column]))));
  const stored = sum(levels.map(([, size]) => size)) + total('blob_bytes');
  const largest = Math.max(total('memtable_bytes'), total('blob_bytes'), ...levels.map(([, size]) => size));
  const sized = (/** @type {number} */ size, /** @type {number} */ index) => [bytes(size), bar({ share: size / largest, index })];
  const groups = cores.flatMap((core) => core.groups).sort((a, b) => b[1] - a[1]).slice(0, GROUPS_SHOWN);
  return [
    ...cores.flatMap((core) => core.damages).map((damage) => problem(printable(damage))),
    tiles(
      ['Tables and large values', bytes(stored)],
      ['Rows in memory', bytes(total('resident_bytes'))],
      ['Pool hit rate', percent(total('dirty_hits', 'row_hits') / total('dirty_hits', 'table_reads'))],
      ['Estimated recovery', duration(Math.max(...cores.map((core) => core.recovery_micros)) * 1e3)],
      ['Write amplification', times(total('flush_bytes', 'compaction_bytes') / total('flush_bytes'))],
      ['Space amplification', times(stored / total('deepest_level_bytes', 'blob_live_bytes'))],
    ),
    h('div', 'columns',
      card('Levels', null, table(['Level', '>Files', '>Rows', '>Size', ''], [
        ['dirty rows', NONE, NONE, ...sized(total('memtable_bytes'), 1)],
        ...levels.map(([files, size, rows], level) => [`level ${level}`, count(files), count(rows), ...sized(size, 0)]),
        ['large values', count(total('blob_files')), NONE, ...sized(total('blob_bytes'), 2)],
      ])),
      card('Largest groups', null, table(['Group', '>Cache hits', '>Tables', ''], groups.map(([group, size, hits, misses]) =>
        [h('b', '', String(group)), percent(hits / (hits + misses)), bytes(size), bar({ share: size / groups[0][1], index: 0 })])))),
    h('div', 'columns',
      card('Block cache', `${bytes(total('cache_bytes') - total('cache_row_bytes'))} of a pool of ${bytes(total('pool_budget_bytes'))}`,
        table(['Blocks', '>Lookups', '>Hits', ''], ['data', 'index', 'filter', 'value'].map((kind) => {
          const lookups = total(`${kind}_hits`, `${kind}_misses`);
          const share = total(`${kind}_hits`) / lookups;
          return [kind, count(lookups), percent(share), bar({ share, index: 2 })];
        }))),
      card('Background work', 'since the start', table(['Work', '>Count', '>Amount'], [
        ['flushes', count(total('flushes')), bytes(total('flush_bytes'))],
        ['compactions', count(total('compactions')), bytes(total('compaction_bytes'))],
        ['row evictions', count(total('row_evictions')), NONE],
        ['scrub passes', count(total('scrub_passes')), bytes(total('scrub_bytes'))],
        ['writes held or slowed', NONE, duration(total('writes_held_micros', 'writes_slowed_micros') * 1e3)],
      ]))),
  ];
}

export const storageView = () => viewOf(live(storage));
