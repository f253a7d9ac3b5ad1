// @ts-nocheck
// Members, throughput, latency, and problems with their remedies.

const GROUPS = {
  put: 'write', delete_range: 'write', txn: 'write', range: 'read', serializable_range: 'read',
};

// The part of the quota above which the page warns.
const NEARLY_FULL = 0.8;

// The newest answer about the load, and the measurements of the last minutes.
/** @type {any} */
let load = null;
const samples = [];
// The size in etcd's status, which leaves out most of the history that gives way to writes.
let reportedSize = Infinity;

erasers.push(() => {
  load = null;
  samples.length = 0;
  for (const id of ['summary', 'problems', 'throughput', 'latency', 'members', 'quota']) show(id);
});

// Returns the time in microseconds within which this part of the requests was answered.
function quantile(counts, bounds, part) {
  let left = sum(counts) * part;
  if (!left) return null;
  const at = counts.findIndex((count) => (left -= count) <= 0);
  const from = bounds[at - 1] ?? 0;
  return from + ((bounds[at] ?? 2 * from) - from) * (1 + left / counts[at]);
}

// Compares two answers about the load.
function measure(before, after) {
  const bounds = after.bounds_us.map(Number);
  const groups = { read: [], write: [] };
  const sample = { time: Date.now(), members: {} };
  for (const member of after.members) {
    const old = before?.members.find(({ ID }) => ID === member.ID);
    const seconds = (member.uptime_ms - old?.uptime_ms) / 1000;
    // Without an earlier answer, or after a restart, there is nothing to compare.
    if (!(seconds > 0)) continue;
    const all = [];
    for (const { kind, count, latency } of member.requests ?? []) {
      const known = old.requests?.find((request) => request.kind === kind);
      const change = {
        rate: (count - (known?.count ?? 0)) / seconds,
        counts: latency.map((count, at) => count - (known?.latency[at] ?? 0)),
      };
      groups[GROUPS[kind]]?.push(change);
      if (GROUPS[kind]) all.push(change);
    }
    sample.members[member.ID] = summary(all, bounds);
  }
  for (const [name, changes] of Object.entries(groups)) sample[name] = summary(changes, bounds);
  return sample;
}

function summary(changes, bounds) {
  const counts = [...bounds, 0].map((_, at) => sum(changes.map((change) => change.counts[at])));
  return {
    rate: sum(changes.map((change) => change.rate)),
    half: quantile(counts, bounds, 0.5),
    most: quantile(counts, bounds, 0.99),
  };
}

async function loadMembers() {
  const newest = await call('varve/load', {}, LOAD_PATIENCE_MS);
  if (load) samples.push(measure(load, newest));
  while (samples[0]?.time < Date.now() - CHART_MS) samples.shift();
  newest.members.sort((a, b) => (a.name ?? '').localeCompare(b.name ?? '', 'en', { numeric: true }));
  load = newest;
  if (usedQuota() > NEARLY_FULL) reportedSize = Number((await call('maintenance/status', {}, LOAD_PATIENCE_MS)).dbSizeInUse);
  document.body.classList.remove('stale');
  showSummary();
  showProblems();
  showCharts();
  showMembers();
  showQuota();
}

// Returns the member that serves this page, once it is known.
function ownMember() {
  return load?.members.find(({ ID }) => ID === load.header.member_id);
}

function leader() {
  const newest = load.members.reduce((a, b) => Number(a.raftTerm ?? 0) >= Number(b.raftTerm ?? 0) ? a : b);
  return load.members.find(({ ID }) => ID === newest.leader);
}

function showSummary() {
  const count = problems().length;
  const health = count ? counted(count, 'problem') : 'Healthy';
  const revision = Math.max(...load.members.map((member) => member.revision ?? 0));
  show('summary',
    h(`span.health${count ? '.bad' : '.good'}`, null, health),
    h('span', null, 'Leader ', h('b', null, leader()?.name ?? 'none')),
    h('span.wide', null, 'Revision ', h('b', null, whole(revision))),
    h('span.wide', null, 'Term ', h('b', null, whole(load.header.raft_term))),
    h('span.space'),
    !canChange && h('span.mode', { title: 'Start the nodes with --console read-write to make changes here.' }, 'Read-only'),
    session.user && h('span', null, session.user),
    session.user && h('button', { type: 'button', onclick: logOut }, 'Log out'));
}

function showCharts() {
  const age = pointed ?? 0;
  const now = samples.at(-1)?.time ?? 0;
  const sample = samples.findLast(({ time }) => now - time >= age - 500);
  const when = pointed !== null && h('span.soft', null, `${span(age / 1000)} ago`);
  const value = (kind, name, ...figures) => h(`span.value.${kind}`, null, name, figures);
  show('throughput',
    title('Throughput', when, h('span.space'),
      value('write', 'Writes', h('b', null, rate(sample?.write.rate ?? 0)), '/s'),
      value('read', 'Reads', h('b', null, rate(sample?.read.rate ?? 0)), '/s')),
    chart([
      { kind: 'read', value: (sample) => sample.read.rate },
      { kind: 'write', value: (sample) => sample.write.rate },
    ], 10, rate, true));
  const figures = (kind) => [h('b', null, latency(sample?.[kind].most)), sample?.[kind].half != null && h('span.soft', null, ` p50 ${latency(sample[kind].half)}`)];
  show('latency',
    title('Latency (p99)', when, h('span.space'),
      value('write', 'Writes', figures('write')), value('read', 'Reads', figures('read'))),
    chart([
      { kind: 'read', value: (sample) => sample.read.most },
      { kind: 'write', value: (sample) => sample.write.most },
    ], 1000, latency, false));
}

function showMembers() {
  const columns = ['Member', 'Role', 'Requests', '', 'p99', 'Behind', 'Store', 'Memory', 'Clients', 'Watches', 'Up', canChange && ''];
  const applied = Math.max(...load.members.map((member) => member.raftAppliedIndex ?? 0));
  const row = (member) => {
    const name = h('th', { scope: 'row' }, h('b', null, member.name ?? 'not started'),
      h('span.soft', null, member.clientURLs?.map((url) => url.replace(/^https?:\/\//, '')).join(', ')));
    if (member.unreachable) {
      return h('tr', { 'data-key': member.ID }, name, h('td', null, h('span.role.bad', null, 'No answer')),
        h('td.reason', { colspan: columns.length - 2 }, member.unreachable));
    }
    const recent = samples.slice(-60).map((sample) => sample.members[member.ID]);
    const now = recent.at(-1);
    const leads = member.ID === leader()?.ID;
    return h('tr', { 'data-key': member.ID }, name,
      h('td', null, leads ? h('span.role.leads', null, 'Leader') : h('span.role', null, member.isLearner ? 'Learner' : 'Follower')),
      h('td', null, rate(now?.rate ?? 0), '/s'),
      h('td.graph', null, sparkline(recent.map((sample) => sample?.rate ?? 0))),
      h('td', null, latency(now?.most)),
      h('td', { title: 'Entries of the log that other members have applied already' }, whole(applied - (member.raftAppliedIndex ?? 0))),
      h('td', { title: `${size(member.dbSizeInUse)} in use` }, size(member.dbSize)),
      h('td', null, size(member.memory)),
      h('td', null, whole(member.connections)),
      h('td', null, whole(member.watchers)),
      h('td', null, span(member.uptime_ms / 1000)),
      canChange && h('td', null, !leads && !member.isLearner && changeButton('Make leader', () => leaderMove(member))));
  };
  show('members', title('Members'), h('div.scroll', null, h('table', null,
    h('thead', null, h('tr', null, columns.map((name) => name !== false && h('th', { scope: 'col' }, name)))),
    h('tbody', null, load.members.map(row)))));
}

function leaderMove(member) {
  // The command goes to the first of its endpoints that leads.
  const first = leader() ?? ownMember();
  const members = [first, ...load.members.filter((other) => other !== first && !other.unreachable)];
  const endpoints = members.flatMap((other) => other === ownMember() ? ownEndpoints() : other?.clientURLs ?? []);
  return {
    heading: `Make ${member.name} the leader?`,
    text: 'Writes pause for a few milliseconds.',
    action: 'Move the leader',
    toCommand: () => commandAt(endpoints, 'move-leader', idOf(member.ID)),
    run: () => call('varve/move-leader', { targetID: member.ID }, CHANGE_PATIENCE_MS),
  };
}

// Returns the part of the quota that is used, or 0 without a quota.
function usedQuota() {
  const { quota, quota_used: used = 0 } = load.members.find((member) => member.quota) ?? {};
  return quota ? used / quota : 0;
}

// Returns whether writes will soon stop at the quota.
function isNearlyFull() {
  const quota = load.members.find((member) => member.quota)?.quota;
  return Math.min(usedQuota(), reportedSize / quota) > NEARLY_FULL;
}

function compaction() {
  const revision = load.header.revision;
  return {
    heading: 'Compact the history?',
    text: `Versions of keys that were replaced or deleted before revision ${whole(revision)} are removed for good. Current keys stay.`,
    action: 'Compact',
    toCommand: () => command('compaction', revision),
    run: () => call('kv/compaction', { revision }, CHANGE_PATIENCE_MS),
  };
}

function showQuota() {
  const member = load.members.find((member) => member.quota_used) ?? {};
  const used = usedQuota();
  // The estimate looks back five minutes, so it outlasts the writes that it is about.
  const left = samples.at(-1)?.write.rate > 0 ? Number(member.quota_seconds_left) : Infinity;
  show('quota',
    h('span', null, `${size(member.quota_used)} in use`, used > 0 && ` of ${size(member.quota)}, with history`),
    used > 0 && h('span.meter', { role: 'img', 'aria-label': `${Math.round(used * 100)} %` },
      h(`span${isNearlyFull() ? '.bad' : ''}`, { style: { width: `${Math.min(used, 1) * 100}%` } })),
    left < 30 * 86400 && h('span.soft', null, `full in ${span(left)} at the rate of the last 5 min`),
    h('span.space'), changeButton('Compact the history…', compaction));
}

// Returns what is wrong, with the remedy and its commands.
function problems() {
  const found = [];
  const errors = new Map();
  for (const member of load.members) {
    const name = member.name ?? idOf(member.ID);
    if (member.unreachable) found.push(absence(name, member.ID));
    for (const error of member.errors ?? []) errors.set(error, [...errors.get(error) ?? [], name]);
  }
  for (const [error, members] of errors) found.unshift(remedy(error, members));
  if (isNearlyFull() && !found.some(({ heading }) => heading === NO_SPACE)) {
    found.push({
      heading: `${Math.round(usedQuota() * 100)} % of the space is used`,
      text: 'Compact the history, delete keys that you do not need, or restart the members with a higher `--quota-backend-bytes`.',
      commands: [command('compaction', load.header.revision)],
    });
  }
  return found;
}

/**
 * Returns the problem of a member that does not answer. Its removal needs a leader.
 * @param {string} name
 * @param {string} id
 */
function absence(name, id) {
  return {
    heading: `${name} does not answer`,
    text: 'It may only be restarting, and catches up by itself when it is back. Otherwise start it on its machine.',
    // Without a leader, that problem has this command.
    commands: leader() ? [command('endpoint', 'health', '--cluster')] : [],
    lastResort: leader() && h('details', null, h('summary', null, 'If its machine is lost for good'),
      h('p', null, 'Remove the member, then add a new one.'), copyable(command('member', 'remove', idOf(id)))),
  };
}

const NO_SPACE = 'The alarm NOSPACE is active, so writes are refused';

function remedy(error, members) {
  const [, id, alarm] = error.match(/^memberID:(\d+) alarm:(\w+)/) ?? [];
  const disarm = {
    heading: `Disarm the alarm ${alarm}?`,
    text: 'It comes back if its cause remains. The command also disarms any other alarm.',
    action: 'Disarm',
    toCommand: () => command('alarm', 'disarm'),
    run: () => call('maintenance/alarm', { action: 'DEACTIVATE', memberID: id, alarm }, CHANGE_PATIENCE_MS),
  };
  if (alarm === 'NOSPACE') {
    return {
      heading: NO_SPACE,
      text: 'Compact the history, delete keys that you do not need, or restart the members with a higher `--quota-backend-bytes`. Writes work again once a tenth of the quota is free. If the alarm was activated by hand, disarm it.',
      commands: [command('compaction', load.header.revision), command('alarm', 'disarm')],
      buttons: [changeButton('Compact the history…', compaction), changeButton('Disarm…', () => disarm)],
    };
  }
  if (alarm === 'CORRUPT') {
    const name = load.members.find(({ ID }) => ID === id)?.name ?? idOf(id);
    return {
      heading: `The data of ${name} differ from those of the other members`,
      text: 'Writes are refused while the member is replaced by a fresh one, which happens by itself. Compare the members with the first command. If their hashes are equal and the alarm stays, disarm it.',
      commands: [command('endpoint', 'hashkv', '--cluster'), command('alarm', 'disarm')],
      buttons: [changeButton('Disarm…', () => disarm)],
    };
  }
  if (error.endsWith('no leader')) {
    return {
      heading: `No leader is known to ${members.join(', ')}`,
      text: 'Writes need more than half of the members. Start the missing ones, and check the network between them.',
      commands: [command('endpoint', 'health', '--cluster')],
    };
  }
  return { heading: members.join(', '), text: error, commands: [] };
}

function showProblems() {
  show('problems', problems().map(({ heading, text, commands, buttons, lastResort }) =>
    h('div.problem', { 'data-key': heading }, h('div', null, h('h3', null, heading), paragraph(text), buttons),
      h('div', null, commands.map(copyable), lastResort))));
}
