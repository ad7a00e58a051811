// Nodes, ranges, groups and jobs as this node knows them, and the actions on them.

import { CommandError, call, info } from './api.js';
import { badge, bar, button, card, confirmAction, h, live, select, swatch, table, tiles, viewOf } from './dom.js';
import { NONE, bytes, count, duration, printable, time } from './format.js';

/**
 * @typedef {{ start: number, end: number }} Slots
 * @typedef {{ node: number, votes: boolean, lag: number, is_prompt: boolean }} Follower
 * @typedef {{ group: number, refuses: string | null, leads: boolean, votes: boolean, learns: boolean,
 *   lacks_rows: boolean, sleeps: boolean, changes: boolean, leader: number | null, pinned: number | null,
 *   term: number, bytes: number, followers: Follower[] }} Replica
 * @typedef {{ declines: string | null, is_full: boolean, replicas: Replica[] }} Core
 * @typedef {{ node: number, members: [number, string | null][], readers?: number[], names?: [number, string][],
 *   unreachable?: number[], next: number | null }} NodeStatus
 * @typedef {NodeStatus & { cores: Core[], replicas: Map<number, Replica> }} Survey
 * @typedef {{ request: Record<string, { slot?: number, core?: number }>, reason: string, source: number,
 *   phase: string, abandon: string | null, started_ms: number }} Job
 * @typedef {{ version: number, next_job: number, groups: Record<string, { slots: Slots }>,
 *   jobs: Record<string, Job>, nodes?: Record<string, { zone: string, is_leaving: boolean }> }} Catalog
 */

const SLOTS = 16384;
const PAGE_ROWS = 50;
const JOBS_SHOWN = 10;
const SYSTEM_GROUPS = ['catalog', 'timestamps'];

/** @param {number} id */
const nodeName = (id) => id.toString(16).padStart(12, '0');
/** @param {Slots} slots */
const slotsText = ({ start, end }) => (start < end ? `${start}–${end - 1}` : NONE);
/** @param {Follower} follower */
const isBehind = (follower) => follower.lag > 0 && !follower.is_prompt;
/** @param {Job} job */
const isRunning = (job) => job.phase !== 'done' && job.phase !== 'abandoned';
/** @returns {Promise<Catalog>} */
const readCatalog = async () => JSON.parse(String(await call('PINION', 'CATALOG')));

/** @returns {Promise<Survey>} all pages of PINION GROUPS */
async function readSurvey() {
  const replicas = new Map();
  for (let first = 0; ;) {
    const [head, ...rest] = /** @type {string[]} */ (await call('PINION', 'GROUPS', first));
    const status = /** @type {NodeStatus} */ (JSON.parse(head));
    const cores = rest.map((text) => /** @type {Core} */ (JSON.parse(text)));
    for (const replica of cores.flatMap((core) => core.replicas)) replicas.set(replica.group, replica);
    if (status.next === null) return { ...status, cores, replicas };
    first = status.next;
  }
}

/** @param {boolean} isDrained */
function askToDrain(isDrained) {
  const verb = isDrained ? 'Resume' : 'Drain';
  const effect = isDrained
    ? 'This node may lead groups again.'
    : 'Other nodes take over the groups that this node leads. It still votes and serves clients.';
  confirmAction(`${verb} this node`, verb, [h('p', '', effect)], async () => {
    await call('CONFIG', 'SET', 'drained', isDrained ? 'no' : 'yes');
    return isDrained ? 'This node may lead again.' : 'This node is handing over its leaderships.';
  });
}

/**
 * A node only forwards the request to the catalog's leader, so it is repeated until the catalog shows its job.
 * @param {number} slot
 */
async function split(slot) {
  const first = (await readCatalog()).next_job;
  for (let attempt = 0; attempt < 30; attempt++) {
    const { jobs, version } = await readCatalog();
    const id = Object.keys(jobs).find((id) => Number(id) >= first && jobs[id].request.split?.slot === slot);
    if (id) return `Job ${id} splits the range at slot ${slot}.`;
    await call('PINION', 'JOB', 'START', version, JSON.stringify({ split: { slot } })).catch((error) => {
      if (!(error instanceof CommandError && error.code === 'TRYAGAIN')) throw error;
    });
    await new Promise((resolve) => setTimeout(resolve, 300));
  }
  throw new Error('The catalog has not confirmed the split, and may still do so. Check the list of jobs.');
}

/**
 * @param {number} group
 * @param {Slots} slots
 */
function askToSplit(group, { start, end }) {
  const [min, max, value] = [start + 1, end - 1, (start + end) >> 1].map(String);
  const slot = h('input', { type: 'number', required: true, min, max, value });
  confirmAction(`Split group ${group}`, 'Split', [
    h('p', '', `A new group on the same nodes takes the slots from this one to ${end - 1}.`),
    h('label', '', 'First slot of the new range', slot),
  ], () => split(slot.valueAsNumber));
}

/** @param {Replica} replica */
function askToTransfer({ group, followers }) {
  const voters = followers.filter((follower) => follower.votes).map((follower) => nodeName(follower.node));
  const heir = select('New leader', [...voters, 'ANY'].map((id) => [id, id === 'ANY' ? 'any node (unpin)' : id]));
  confirmAction(`Transfer group ${group}`, 'Transfer', [
    h('p', '', 'The leadership moves when that node has caught up, and stays pinned there.'),
    h('label', '', 'New leader', heir),
  ], async () => {
    await call('PINION', 'GROUP', group, 'TRANSFER', heir.value);
    return heir.value === 'ANY' ? `Group ${group} is unpinned.` : `Group ${group} now prefers node ${heir.value}.`;
  });
}

/**
 * @param {Survey} survey
 * @param {number} id
 */
const indexOf = (survey, id) => survey.members.findIndex(([member]) => member === id);

/**
 * @param {Survey} survey
 * @param {number} id
 */
const nodeLabel = (survey, id) => swatch(indexOf(survey, id), h('code', '', nodeName(id)));

/**
 * @param {Survey} survey
 * @param {Catalog} catalog
 */
function nodesCard(survey, catalog) {
  const replicas = [...survey.replicas.values()];
  const declines = [...new Set(survey.cores.flatMap((core) => core.declines ?? []))];
  const isDrained = declines.includes('drained');
  const names = new Map(survey.names);
  const behind = new Set(replicas.flatMap((replica) => replica.followers.filter(isBehind)).map(({ node }) => node));
  const canDrain = survey.members.length - (survey.readers?.length ?? 0) > 1;
  const rows = survey.members.map(([id, address]) => {
    const isOwn = id === survey.node;
    const notes = [
      ...(isOwn ? declines : []).map((why) => badge(why, 'warn')),
      isOwn && survey.cores.some((core) => core.is_full) && badge('disk full', 'bad'),
      survey.unreachable?.includes(id) ? badge('unreachable', 'bad') : behind.has(id) && badge('behind', 'warn'),
      catalog.nodes?.[id]?.is_leaving === true && badge('leaving', 'warn'),
    ];
    return [
      nodeLabel(survey, id),
      isOwn ? h('b', '', 'this node') : names.get(id) ?? address ?? NONE,
      printable(catalog.nodes?.[id]?.zone || '') || NONE,
      count(replicas.filter((replica) => replica.leader === id).length),
      h('span', 'badges', ...(notes.some(Boolean) ? notes : [badge('up', 'good')]),
        survey.readers?.includes(id) === true && badge('read replica', 'plain')),
      isOwn && (canDrain || isDrained) && button(isDrained ? 'Resume' : 'Drain', () => askToDrain(isDrained)),
    ];
  });
  return card('Nodes', null, table(['Node', 'Address', 'Zone', '>Leads', 'State', '>'], rows));
}

/** @param {Replica | undefined} replica */
function stateBadge(replica) {
  if (replica?.refuses) return badge(`refuses: ${printable(replica.refuses)}`, 'bad');
  if (!replica || !(replica.votes || replica.learns)) return badge('no replica here', 'plain');
  if (replica.leader === null) return badge('no leader', 'bad');
  if (replica.lacks_rows) return badge('awaits a snapshot', 'warn');
  if (replica.followers.some(isBehind)) return badge('follower behind', 'warn');
  if (replica.changes) return badge('changing voters', 'warn');
  return replica.sleeps ? badge('idle', 'plain') : badge('active', 'good');
}

/**
 * @param {Survey} survey
 * @param {number} group
 * @param {Slots} [slots] absent for a system group
 */
function groupRow(survey, group, slots) {
  const replica = survey.replicas.get(group);
  const leader = replica?.leader ?? null;
  return [
    h('b', '', String(group)),
    slots ? slotsText(slots) : h('span', 'hint', SYSTEM_GROUPS[group]),
    leader === null ? NONE : h('span', 'badges', nodeLabel(survey, leader), !!replica?.pinned && badge('pinned', 'plain')),
    stateBadge(replica),
    replica ? count(replica.term) : NONE,
    replica ? bytes(replica.bytes) : NONE,
    h('span', 'buttons',
      replica?.leads === true && replica.followers.some((follower) => follower.votes) &&
        button('Transfer', () => askToTransfer(replica)),
      slots && slots.end - slots.start > 1 && button('Split', () => askToSplit(group, slots))),
  ];
}

/** @param {Job} job */
function describe({ request, source }) {
  if (request.split) return `split group ${source} at slot ${request.split.slot}`;
  if (request.merge) return `merge at slot ${request.merge.slot}`;
  if (request['move-to-core']) return `move group ${source} to core ${request['move-to-core'].core}`;
  return request.place ? `move replicas of group ${source}` : JSON.stringify(request);
}

/** @param {Catalog} catalog */
function jobsCard(catalog) {
  const jobs = Object.entries(catalog.jobs).reverse().filter(([, job], index) => index < JOBS_SHOWN || isRunning(job));
  const rows = jobs.map(([id, job]) => [
    h('b', '', id),
    h('span', { title: printable(job.abandon ?? job.reason) }, describe(job)),
    badge(job.phase, isRunning(job) ? 'warn' : job.phase === 'done' ? 'good' : 'bad'),
    time(job.started_ms),
  ]);
  return card('Jobs', null, table(['Job', 'Change', 'Phase', '>Started'], rows, 'No split, merge or move has run.'));
}

async function summary() {
  const fields = await info();
  return [tiles(
    ['Requests per second', count(Number(fields.instantaneous_ops_per_sec))],
    ['Clients', count(Number(fields.connected_clients))],
    ['Resident memory', bytes(Number(fields.used_memory_rss))],
    ['Cores', fields.cores],
    ['Uptime', duration(Number(fields.uptime_in_seconds) * 1e9)],
  )];
}

export function clusterView() {
  let page = 0;
  const topology = live(async () => {
    const [survey, catalog] = await Promise.all([readSurvey(), readCatalog()]);
    const ranges = Object.entries(catalog.groups).map(([id, { slots }]) => ({ group: Number(id), slots }));
    ranges.sort((a, b) => a.slots.start - b.slots.start);
    const map = bar(...ranges.map(({ group, slots }) => ({
      share: (slots.end - slots.start) / SLOTS,
      index: indexOf(survey, survey.replicas.get(group)?.leader ?? -1),
      title: `group ${group}: slots ${slotsText(slots)}`,
    })));
    /** @type {{ group: number, slots?: Slots }[]} */
    const groups = [...ranges, ...SYSTEM_GROUPS.map((_, group) => ({ group }))];
    const pages = Math.ceil(groups.length / PAGE_ROWS);
    page = Math.min(page, pages - 1);
    const turn = (/** @type {number} */ step) => () => {
      page = (page + step + pages) % pages;
      topology.refresh();
    };
    const rows = groups.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map((it) => groupRow(survey, it.group, it.slots));
    return [
      h('div', 'columns', nodesCard(survey, catalog), jobsCard(catalog)),
      card('Ranges and groups',
        pages > 1 && h('span', 'buttons', `page ${page + 1} of ${pages}`, button('Previous', turn(-1)), button('Next', turn(1))),
        h('div', 'slots', map, h('div', 'axis', h('span', '', 'slot 0'), 'coloured by leader', h('span', '', String(SLOTS - 1)))),
        table(['Group', 'Slots', 'Leader', 'State here', '>Term', '>Size', '>'], rows)),
    ];
  });
  return viewOf(live(summary), topology);
}
