// Live latency by stage, and the slowest requests.

import { call, fields, pairs } from './api.js';
import { bar, card, colour, h, live, styled, swatch, table, tiles, viewOf } from './dom.js';
import { NONE, count, duration, percent, printable, sum, time } from './format.js';

/**
 * @typedef {{ count: number, nanos: number, buckets: Map<number, number> }} Histogram
 * @typedef {{ momentNanos: number, stages: Map<string, Histogram> }} Sample
 * @typedef {{ moment_ns: number, series: [string, number, number, number, number[]][] }} CoreReply
 * @typedef {{ time_ms: number, client: string, arguments: string[], stages_ns: unknown, socket_ns: unknown }} Slow
 */

const STAGES = ['parse', 'route', 'admit', 'propose', 'persist', 'replicate', 'commit', 'apply', 'reply'];
/** The number of refreshes that the figures cover, and that the chart covers. */
const [WINDOW, HISTORY] = [5, 60];
const SLOWEST_SHOWN = 10;
const COMMAND_BYTES_SHOWN = 48;

/** @returns {Histogram} */
const empty = () => ({ count: 0, nanos: 0, buckets: new Map() });

/** @returns {Promise<Sample>} the histograms since the start, summed over the cores */
async function takeSample() {
  const reply = /** @type {unknown[]} */ (await call('PINION', 'LATENCY', 'stage'));
  const cores = /** @type {CoreReply[]} */ (reply.map(fields));
  /** @type {Map<string, Histogram>} */
  const stages = new Map();
  for (const [name, requests, nanos, , buckets] of cores.flatMap((core) => core.series)) {
    const total = stages.get(name) ?? empty();
    total.count += requests;
    total.nanos += nanos;
    for (const [value, hits] of pairs(buckets)) total.buckets.set(value, (total.buckets.get(value) ?? 0) + hits);
    stages.set(name, total);
  }
  return { momentNanos: cores[0].moment_ns, stages };
}

/**
 * @param {Sample} earlier
 * @param {Sample} later
 * @param {string} stage
 */
function between(earlier, later, stage) {
  const [from, to] = [earlier, later].map((sample) => sample.stages.get(`stage/${stage}`) ?? empty());
  const requests = to.count - from.count;
  const buckets = [...to.buckets].map(([value, hits]) => [value, hits - (from.buckets.get(value) ?? 0)]);
  buckets.sort(([a], [b]) => a - b);
  const quantile = (/** @type {number} */ share) => {
    let left = Math.ceil(requests * share);
    return requests > 0 ? buckets.find(([, hits]) => (left -= hits) <= 0)?.[0] ?? NaN : NaN;
  };
  return { requests, mean: (to.nanos - from.nanos) / requests, quantile };
}

/** @param {number[][]} history the mean of each stage, for each refresh */
function chart(history) {
  const peak = Math.max(1, ...history.map(sum));
  const columns = history.map((means) => h('div', { title: duration(sum(means)) },
    ...means.map((mean, index) => styled(h('i', colour(index)), { share: mean / peak }))));
  return h('div', 'plot',
    h('div', 'axis', ...[peak, peak / 2, 0].map((nanos) => h('span', '', duration(nanos)))),
    styled(h('div', 'chart', ...columns), { columns: HISTORY }));
}

function stagesPart() {
  /** @type {Sample[]} */
  let samples = [];
  /** @type {number[][]} */
  let history = [];
  return live(async () => {
    const now = await takeSample();
    const last = samples.at(-1);
    // PINION STAGES RESET makes the counts start again.
    if (last && between(last, now, 'total').requests < 0) samples = [];
    else if (last) history = [...history, STAGES.map((stage) => between(last, now, stage).mean || 0)].slice(-HISTORY);
    samples = [...samples.slice(-WINDOW), now];
    const seconds = (now.momentNanos - samples[0].momentNanos) / 1e9;
    const total = between(samples[0], now, 'total');
    const rows = STAGES.map((stage, index) => {
      const { mean, quantile } = between(samples[0], now, stage);
      return [swatch(index, stage), ...[mean, quantile(0.5), quantile(0.99)].map(duration), percent(mean / total.mean)];
    });
    return [
      tiles(
        ['Requests per second', seconds > 0 ? count(total.requests / seconds) : NONE],
        ['Mean', duration(total.mean)],
        ['Median', duration(total.quantile(0.5))],
        ['99th percentile', duration(total.quantile(0.99))],
        ['99.9th percentile', duration(total.quantile(0.999))],
      ),
      h('div', 'columns',
        card('Mean latency by stage', 'the newest on the right', chart(history)),
        card('Stages', seconds > 0 ? `last ${count(seconds)} s` : 'measuring…',
          table(['Stage', '>Mean', '>p50', '>p99', '>Share'], rows))),
    ];
  });
}

async function slowest() {
  const reply = /** @type {unknown[]} */ (await call('PINION', 'SLOWEST', SLOWEST_SHOWN));
  const rows = /** @type {Slow[]} */ (reply.map(fields)).map((request) => {
    const [stages, socket] = /** @type {Record<string, number>[]} */ ([request.stages_ns, request.socket_ns].map(fields));
    const parts = [...STAGES.map((name, index) => ({ name, index, nanos: stages[name] })),
      { name: 'socket waits', index: -1, nanos: sum(Object.values(socket)) }];
    const total = sum(parts.map((part) => part.nanos));
    const longest = parts.reduce((a, b) => (b.nanos > a.nanos ? b : a));
    const line = request.arguments.join(' ');
    const command = h('code', { title: printable(line) }, printable(line.slice(0, COMMAND_BYTES_SHOWN)),
      line.length > COMMAND_BYTES_SHOWN && h('em', '', '…'));
    return [
      time(request.time_ms), command, printable(request.client), duration(total),
      swatch(longest.index, longest.name),
      bar(...parts.map(({ name, index, nanos }) => ({ share: nanos / total, index, title: `${name}: ${duration(nanos)}` }))),
    ];
  });
  return [card('Slowest requests', null, table(['Time', 'Command', 'Client', '>Total', 'Mostly in', 'Stages'], rows))];
}

export const latencyView = () => viewOf(stagesPart(), live(slowest));
