// The tables, buckets and queues of the cluster.

import { call } from './api.js';
import { card, data, h, live, table, viewOf } from './dom.js';

const TITLES = ['DynamoDB tables', 'S3 buckets', 'SQS queues'];
/** The server lists this many of each kind. */
const NAMES_MAX = 1000;

async function resources() {
  const lists = /** @type {string[][]} */ (await call('PINION', 'RESOURCES'));
  return [h('div', 'columns', ...lists.map((names, kind) =>
    card(TITLES[kind], `${names.length < NAMES_MAX ? '' : 'the first '}${names.length}`,
      table(['Name'], names.map((name) => [data(name, 255)])))))];
}

export const gatewaysView = () => viewOf(live(resources));
