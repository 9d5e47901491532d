// The service graph. It polls the traffic view and draws it.
// Nothing is judged here: the controller decides what is in trouble and what is the likely cause, so `check` always agrees.

import { BOX, layout } from './layout.js';

const SVG = 'http://www.w3.org/2000/svg';
const POLL = 2000; // Pause between two requests in milliseconds.
const STALE = 10_000; // Age at which the view no longer counts as live.
const LAST_BUCKET = 10_000; // The latency histograms end here, so every longer time is reported as this one.
const MAX_NODES = 100;
const MAX_ROWS = 100;
const MAX_CAUSES = 10;
const PERIOD = 30; // Seconds that one point of the history covers.
const PERIODS = 30;
const NOUN = { gateway: 'Gateway', service: 'Service', workload: 'workload', outside: 'outside host' };
const MIN_SCALE = 0.75; // A drawing that would have to be smaller than this scrolls instead.
const SIGN = new Map([['refusing', '■'], ['waiting', '◆'], ['recovering', '◐'], ['rejecting', '◇'], ['covered', '▲'], ['later', '○']]);

let view = null; // The last response, and the time at which it arrived.
let failure = ''; // Why the last request failed.
let traced = null; // The node under the pointer, whose edges stand out.
let revealed = null; // The node to which the drawing was last scrolled.

// Elements. Strings only ever become text nodes.

const $ = id => document.getElementById(id);
const isPresent = value => value != null && value !== false;
const h = (tag, attributes, ...children) => make(document.createElement(tag), attributes, children);
const s = (tag, attributes, ...children) => make(document.createElementNS(SVG, tag), attributes, children);
const fill = (id, ...children) => morph($(id), make($(id).cloneNode(false), null, children));

function make(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) if (isPresent(value)) node.setAttribute(name, value);
  node.append(...children.flat(Infinity).filter(isPresent));
  return node;
}

/** Makes `old` like `fresh`, and changes only what differs, so that a selection survives. */
function morph(old, fresh) {
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  after.forEach((node, i) => before[i] ? morph(before[i], node) : old.append(node));
  before.slice(after.length).forEach(node => node.remove());
}

// Numbers as text.

const clock = time => new Date(time).toLocaleTimeString('en-GB');
const short = number => number.toFixed(number > 0 && number < 10 ? 1 : 0);
const rate = number => number > 0 && number < 0.1 ? '<0.1/s' : `${short(number)}/s`;
const took = ms => ms == null ? '–' : ms >= 1000 ? `${ms === LAST_BUCKET ? '≥ ' : ''}${short(ms / 1000)} s` : `${short(ms)} ms`;
const counted = (count, noun) => `${count} ${noun}${count === 1 ? '' : 's'}`;
// Rounded down, so that 100 % means that nothing has failed.
const success = share => share == null ? '–' : `${Math.floor(share * 1000) / 10} %`;
// A pool of database connections is busy without opening new ones.
const pace = of => Math.max(of.requests_per_second, of.responses_per_second ?? 0);
const total = calls => calls.reduce((sum, call) => sum + pace(call), 0);

const ruler = document.createElement('canvas').getContext('2d');

/** Shortens a text in the middle until it fits, because the names of related services often differ only at one end. */
function fitted(text, font, width) {
  ruler.font = `${font} ${getComputedStyle(document.body).fontFamily}`;
  let shown = text;
  for (let kept = Math.min(20, text.length >> 1); kept > 0 && ruler.measureText(shown).width > width; kept--) {
    shown = `${text.slice(0, kept)}…${text.slice(-kept)}`;
  }
  return shown;
}

// From the view to nodes and edges.

const serviceId = name => `service/${name}`;
const address = id => `#${new URLSearchParams({ node: id })}`;
const selected = () => new URLSearchParams(location.hash.slice(1)).get('node');
const link = name => h('a', { href: address(serviceId(name)) }, name);

const edgeKey = call => JSON.stringify([call.from, call.to, call.via ?? null, call.port]);

/**
 * Calls go from workloads to Services. A workload is drawn as the Services in front of it, or as a client if it has none.
 * Calls that a Service's routes send to a backend are drawn from that Service.
 */
function connect({ services, calls }) {
  const nodes = new Map();
  const fronts = new Map();
  for (const service of services) {
    const id = serviceId(service.name);
    const kind = service.likely_cause ? 'cause' : service.trouble ? 'affected' : 'healthy';
    nodes.set(id, { id, kind, name: service.name, rate: pace(service), service });
    for (const workload of service.workloads) fronts.set(workload, [...fronts.get(workload) ?? [], id]);
  }
  const client = call => {
    const id = `workload/${call.from}`;
    if (!nodes.has(id)) nodes.set(id, { id, kind: call.from_gateway ? 'gateway' : 'client', name: call.from, rate: 0 });
    nodes.get(id).rate += pace(call);
    return id;
  };
  const edges = new Map();
  for (const call of calls) {
    const to = nodes.get(serviceId(call.to));
    if (to.kind === 'healthy') to.kind = call.trouble === 'denied' ? 'denied' : call.ejected_endpoints ? 'degraded' : to.kind;
    const isRouted = call.via && nodes.has(serviceId(call.via));
    for (const from of isRouted ? [serviceId(call.via)] : fronts.get(call.from) ?? [client(call)]) {
      const key = JSON.stringify([from, call.to]);
      if (!edges.has(key)) edges.set(key, { from, to: to.id, calls: [], isHurt: false });
      edges.get(key).calls.push(call);
      if (call.trouble) edges.get(key).isHurt = true;
    }
  }
  return { nodes: [...nodes.values()], edges: [...edges.keys()].sort().map(key => edges.get(key)) };
}

/** Keeps the nodes that the reader has selected or searched for, with their direct neighbours. */
function narrow({ nodes, edges }) {
  const search = $('search').value.trim().toLowerCase();
  const showsHealthy = !$('only-trouble').checked;
  const id = selected();
  const wanted = new Set(nodes.filter(node => id ? node.id === id : node.name.toLowerCase().includes(search)).map(node => node.id));
  const touching = edges.filter(edge => wanted.has(edge.from) || wanted.has(edge.to)).filter(edge => showsHealthy || edge.isHurt);
  const ends = new Set(touching.flatMap(edge => [edge.from, edge.to]));
  const standsAlone = node => wanted.has(node.id) && (showsHealthy || node.service?.trouble);
  return { nodes: nodes.filter(node => ends.has(node.id) || standsAlone(node)), edges: touching };
}

// The head and the problems.

function show() {
  showHead();
  $('main').hidden = !view;
  if (!view) return;
  const { notes, hidden_services: hidden } = view.traffic;
  const withheld = hidden ? [`This view leaves out ${counted(hidden, 'Service')} in namespaces where you may not list pods.`] : [];
  fill('notes', [...notes, ...withheld].map(note => h('p', null, note)));
  const graph = narrow(connect(view.traffic));
  showGraph(graph);
  showProblems(view.traffic);
  const calls = [...new Set(graph.edges.flatMap(edge => edge.calls))];
  showCalls(calls);
  showHistory(view.traffic, calls);
}

/** Returns the verdict that colours the head, the headline, and the line below it. */
function summarise() {
  if (!view) return ['lost', failure ? 'No data' : 'Connecting', failure];
  if (failure || Date.now() - view.time > STALE) {
    return ['lost', 'This data is stale', `This page shows the traffic as of ${clock(view.time)} and keeps trying to update. ${failure}`];
  }
  const { services, calls, notes, hidden_causes: hiddenCauses } = view.traffic;
  const affected = cause => services.filter(service => service.caused_by.includes(cause.name)).length;
  const [first, ...others] = services.filter(service => service.likely_cause).sort((a, b) => affected(b) - affected(a));
  if (first) {
    const reach = affected(first) ? `It is the likely cause of the trouble in ${counted(affected(first), 'other Service')}.` : '';
    const more = others.length ? ` See below for ${counted(others.length, 'more likely cause')}.` : '';
    return ['failing', `${first.name} ${first.summary}`, reach + more];
  }
  if (services.some(service => service.trouble)) {
    return ['failing', 'Calls are failing', hiddenCauses ? 'The likely cause is in a namespace that you may not see.' : ''];
  }
  if (hiddenCauses) return ['degraded', 'A hidden Service is failing', 'It is in a namespace that you may not see.'];
  if (calls.some(call => call.trouble === 'denied')) return ['degraded', 'Some calls are denied', 'An egress policy keeps a pod from an outside host, which may be intended.'];
  if (calls.some(call => call.trouble)) return ['degraded', 'Some calls are refused', 'An access policy keeps a caller out, which may be intended.'];
  if (calls.some(call => call.ejected_endpoints)) return ['degraded', 'Some pods are ejected', 'Their callers use the other pods, so users notice nothing.'];
  if (notes.length) return ['degraded', 'This view is incomplete', 'None of the Services that it shows is failing.'];
  if (!calls.length) return ['fine', 'No recent calls', 'Calls from meshed pods and Gateways appear here within 20 seconds.'];
  return ['fine', 'No Service is failing', ''];
}

function showHead() {
  const [verdict, headline, subline] = summarise();
  document.body.dataset.verdict = verdict;
  document.title = `${headline} – Bellwether`;
  fill('headline', headline);
  fill('subline', subline);
  if (!view) return;
  const isLive = verdict !== 'lost';
  const { services, calls } = view.traffic;
  const totals = { Services: services.filter(each => each.kind !== 'outside').length, 'in trouble': services.filter(each => each.trouble).length, 'calls a second': short(total(calls.filter(call => !call.via))) };
  fill('scope', view.namespace ? `namespace ${view.namespace}` : 'all namespaces');
  fill('clock', isLive ? `live, ${clock(view.time)}` : 'not live');
  fill('totals', isLive && Object.entries(totals).map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value))));
}

/** Describes the selected Service, or else the likely causes, and what has a problem that no user notices. */
function showProblems({ services, calls }) {
  const chosen = services.find(service => serviceId(service.name) === selected());
  const marked = new Set(calls.filter(call => call.ejected_endpoints || call.egress).map(call => call.to));
  const causes = services.filter(service => service.likely_cause);
  const others = services.filter(service => !service.trouble && marked.has(service.name) && service.problems.length);
  const described = chosen ? [chosen] : [...causes, ...others];
  const omitted = chosen ? 0 : causes.length - MAX_CAUSES;
  fill('problems', described.slice(0, MAX_CAUSES).map(service => [serviceRow(service), service.problems.map(problemRow)]),
    omitted > 0 && h('p', { class: 'well' }, `Run bellwether-gateway check to see ${counted(omitted, 'more likely cause')}.`));
}

function serviceRow(service) {
  const [tone, state] = service.likely_cause ? ['refusing', '■ likely cause'] : service.trouble ? ['waiting', '◆ affected'] : service.problems.length ? ['covered', '▲ has a problem'] : ['fine', '● healthy'];
  const list = (title, items) => items.length > 0 && h('p', null, title, items.map((item, index) => [index ? ', ' : ': ', item]));
  return h('div', { class: `row ${tone}` },
    h('div', { class: 'what' }, h('b', null, link(service.name)), h('span', { class: 'state' }, state)),
    h('div', { class: 'facts' },
      service.summary !== '' && h('p', null, `This ${NOUN[service.kind] ?? NOUN.service} ${service.summary}.`),
      list('Likely cause', service.caused_by.map(link)),
      list('Its sidecar cannot read the responses of these, so check them too', service.unreadable_dependencies ?? []),
      list('Refused service accounts', service.refused_callers),
      h('small', null, service.kind !== 'outside' && `${counted(service.ready_pods, 'ready pod')} · `, figures(service))));
}

/** Messages put commands and settings between backticks. */
const withCode = (text = '') => text.split('`').map((part, index) => index % 2 ? h('code', null, part) : part);

function problemRow(problem) {
  const state = SIGN.has(problem.state) ? problem.state : 'later';
  const cell = (name, title) => h('div', { class: name, 'data-q': title }, h('p', null, withCode(problem[name])));
  return h('div', { class: `row ${state}` },
    h('div', { class: 'what' }, h('b', null, problem.title), h('span', { class: 'state' }, `${SIGN.get(state)} ${problem.effect}`),
      h('small', null, `reported by pod ${problem.pod}`)),
    cell('why', 'Why'), cell('does', 'What the sidecar does'), cell('you', 'What you can do'));
}

// Where the responses cannot be read, only some failures are known.
const outcome = of => of.success_rate == null && of.failures_per_second ? `at least ${rate(of.failures_per_second)} fail` : `success ${success(of.success_rate)}`;
const figures = of => `${rate(pace(of))} · ${outcome(of)} · p99 ${took(of.p99_ms)}`;

// The drawing.

function showGraph(graph) {
  const urgency = node => node.id === selected() ? 2 : ['affected', 'cause'].indexOf(node.kind);
  const ranked = [...graph.nodes].sort((a, b) => urgency(b) - urgency(a) || b.rate - a.rate).slice(0, MAX_NODES);
  const ids = new Set(ranked.map(node => node.id));
  fill('graph-note', ids.size < graph.nodes.length && `${ids.size} of ${graph.nodes.length}, failing and busy ones first · `,
    selected() ? h('a', { href: '#' }, 'show all') : 'select a box for its details');
  if (!ids.size) return fill('graph', h('p', { class: 'well' }, 'There are no calls to show.'));

  const edges = graph.edges.filter(edge => edge.from !== edge.to && ids.has(edge.from) && ids.has(edge.to));
  const { width, height, boxes, routes } = layout(ids, edges, $('graph').clientWidth);
  const framed = width + 4; // Leaves room for the outline of the outer boxes.
  const scale = Math.max(MIN_SCALE, Math.min(1, $('graph').clientWidth / framed));
  if (!ids.has(traced)) traced = null;
  // Edges can share a lane, so the important ones are drawn last.
  edges.sort((a, b) => isTraced(a) - isTraced(b) || a.isHurt - b.isHurt);
  fill('graph', s('svg', { viewBox: `-2 0 ${framed} ${height}`, width: Math.floor(framed * scale), height: height * scale },
    s('g', null, edges.map(edge => drawEdge(edge, routes.get(edge)))),
    s('g', null, graph.nodes.filter(node => ids.has(node.id)).map(node => drawNode(node, boxes.get(node.id))))));

  // The likely cause is the deepest Service, so in a wide drawing it would start out of sight.
  const focus = ids.has(selected()) ? selected() : graph.nodes.find(node => node.kind === 'cause' && ids.has(node.id))?.id;
  if (focus && focus !== revealed) $('graph').scrollLeft = (boxes.get(focus).x + BOX.width / 2) * scale - $('graph').clientWidth / 2;
  revealed = focus;
}

const isTraced = edge => edge.from === traced || edge.to === traced;

function drawEdge(edge, route) {
  const tip = route.at(-1);
  const base = { x: tip.x + (tip.x > route[0].x ? -8 : 8), y: tip.y };
  const curves = [...route.slice(1, -1), base].map((to, index) => {
    const from = route[index];
    const middle = (from.x + to.x) / 2;
    return `C${middle} ${from.y} ${middle} ${to.y} ${to.x} ${to.y}`;
  });
  const isTcp = edge.calls.every(call => call.protocol === 'tcp');
  const classes = ['edge', edge.isHurt && 'hurt', isTcp && 'tcp', traced && (isTraced(edge) ? 'traced' : 'faded')];
  return s('g', { class: classes.filter(Boolean).join(' ') },
    s('title', null, edge.calls.map(call => `${call.from} → ${call.to}:${call.port} · ${figures(call)}`).join('\n')),
    s('path', { class: 'line', d: `M${route[0].x} ${route[0].y}${curves.join('')}`, 'stroke-width': 1 + Math.log10(1 + total(edge.calls)) }),
    s('path', { class: 'arrow', d: `M${tip.x} ${tip.y}L${base.x} ${base.y - 5}v10z` }));
}

function drawNode(node, { x, y }) {
  const { id, kind, name, service } = node;
  const slash = name.indexOf('/');
  const badge = { cause: '■ likely cause', affected: '◆ affected', degraded: '▲ pod ejected', denied: '◇ denied', client: 'client', gateway: 'Gateway' }[kind];
  const isOutside = service?.kind === 'outside';
  const room = BOX.width - 18;
  const numbers = [rate(node.rate), service?.success_rate != null && `${success(service.success_rate)} ok`].filter(Boolean).join(' · ');
  const isSelected = id === selected();
  return s('a', { class: `node ${kind}${isOutside ? ' outside' : ''}`, href: isSelected ? '#' : address(id), 'data-id': id, 'aria-current': isSelected, transform: `translate(${x} ${y - BOX.height / 2})` },
    s('title', null, service ? `${name} ${service.summary}\n${figures(service)}` : name),
    s('rect', { ...BOX, rx: isOutside ? 14 : 6 }),
    s('text', { x: 9, y: 17 }, fitted(isOutside ? 'outside' : name.slice(0, slash), '12px', badge ? room - 7 * badge.length : room)),
    s('text', { class: 'badge', x: 9 + room, y: 17, 'text-anchor': 'end' }, badge),
    s('text', { class: 'title', x: 9, y: 36 }, fitted(name.slice(slash + 1), '650 14px', room)),
    s('text', { x: 9, y: 54 }, numbers));
}

// The table.

function showCalls(calls) {
  const hasZones = calls.some(call => call.cross_zone_requests != null);
  const zoneTitles = hasZones ? ['requests across zones', 'bytes across zones'] : [];
  const titles = ['caller', 'Service', 'port', 'rate', 'success', 'p50', 'p95', 'p99', 'retries', 'refused', 'given up', ...zoneTitles, 'state'];
  const crossing = share => share == null ? '–' : `${Math.round(100 * share)} %`;
  const state = call => [
    call.trouble?.replace('_', ' '),
    call.egress === 'would_be_denied' && 'would be denied',
    call.open_breakers && counted(call.open_breakers, 'open breaker'),
    call.ejected_endpoints && counted(call.ejected_endpoints, 'ejected endpoint'),
  ].filter(Boolean).join(', ');
  const cell = (content, isHurt) => h('td', { class: isHurt && 'hurt' }, content);
  calls.sort((a, b) => !a.trouble - !b.trouble);
  fill('calls-note', 'as the callers see them', calls.length > MAX_ROWS && ` · ${MAX_ROWS} of ${calls.length}, failing ones first`);
  fill('calls', h('table', null, h('tr', null, titles.map(title => h('th', { scope: 'col' }, title))),
    calls.slice(0, MAX_ROWS).map(call => h('tr', null,
      cell(call.from), cell([link(call.to), call.via && ` via ${call.via}`]), cell(`${call.port} ${call.protocol.toUpperCase()}`),
      cell(rate(pace(call))), cell(success(call.success_rate), call.trouble),
      [call.p50_ms, call.p95_ms, call.p99_ms].map(ms => cell(took(ms))),
      [call.retries_per_second, call.refusals_per_second, call.abandoned_per_second].map(each => cell(each ? rate(each) : '–')),
      (hasZones ? [call.cross_zone_requests, call.cross_zone_bytes] : []).map(share => cell(crossing(share))),
      cell(state(call), call.trouble)))));
}

// The history.

/** Shows the past of these calls, and of those that have ended unless the view is narrowed to others. */
function showHistory({ history = [], calls: all }, calls) {
  const [live, shown] = [all, calls].map(each => new Set(each.map(edgeKey)));
  const search = $('search').value.trim().toLowerCase();
  const hasFailed = edge => edge.points.some(point => point.failing);
  const isNamed = name => selected() ? [serviceId(name), `workload/${name}`].includes(selected()) : name.toLowerCase().includes(search);
  const isWanted = edge => shown.has(edgeKey(edge)) || ((isNamed(edge.from) || isNamed(edge.to)) && (!$('only-trouble').checked || hasFailed(edge)));
  const edges = history.filter(isWanted).sort((a, b) => hasFailed(b) - hasFailed(a));
  $('past').hidden = !history.length;
  fill('history-note', 'one bar for each half minute', edges.length > MAX_ROWS && ` · ${MAX_ROWS} of ${edges.length}, failing ones first`);
  const last = Math.max(Math.floor(view.time / 1000 / PERIOD), ...edges.slice(0, MAX_ROWS).map(edge => edge.points.at(-1).time / PERIOD));
  const titles = ['caller', 'Service', 'port', 'rate', 'failed', 'p95', 'state'];
  fill('history', h('table', null, h('tr', null, titles.map(title => h('th', { scope: 'col' }, title))),
    edges.slice(0, MAX_ROWS).map(edge => h('tr', null,
      h('td', null, edge.from), h('td', null, edge.to, edge.via && ` via ${edge.via}`), h('td', null, `${edge.port} ${edge.protocol.toUpperCase()}`),
      chart(edge, last, point => point.calls_per_second, rate),
      chart(edge, last, point => point.success_rate == null ? null : 1 - point.success_rate, success, 1),
      chart(edge, last, point => point.p95_ms, took),
      h('td', { class: hasFailed(edge) && 'hurt' }, story(edge, live.has(edgeKey(edge))))))));
}

function story({ points }, isLive) {
  const end = points.findLastIndex(point => point.failing);
  if (end < 0) return isLive ? '' : `ended ${clock((points.at(-1).time + PERIOD) * 1000)}`;
  const began = clock(points[points.findLastIndex((point, index) => index < end && !point.failing) + 1].time * 1000);
  return isLive && end === points.length - 1 ? `failing since ${began}` : `failed ${began} to ${clock((points[end].time + PERIOD) * 1000)}`;
}

/** One bar for each period, scaled to the highest, whose value is written beside them. */
function chart({ points }, last, valueOf, text, top = 0) {
  const [step, height] = [3, 20];
  const known = points.filter(point => valueOf(point) != null);
  const highest = Math.max(0, ...known.map(valueOf));
  const bar = point => {
    const size = Math.max(1, height * valueOf(point) / (Math.max(top, highest) || 1));
    const x = (PERIODS - 1 - last + point.time / PERIOD) * step;
    return s('rect', { x, y: height - size, width: step - 1, height: size, class: point.failing && 'hurt' }, s('title', null, `${clock(point.time * 1000)}: ${text(valueOf(point))}`));
  };
  return h('td', { class: 'chart' }, s('svg', { width: PERIODS * step, height, role: 'img' }, known.map(bar)), h('small', null, known.length ? `≤ ${text(highest).replace('≥ ', '')}` : '–'));
}

// Updates.

async function update() {
  try {
    const response = await fetch('traffic', { signal: AbortSignal.timeout(60_000) });
    if (response.ok) view = { ...await response.json(), time: Date.now() };
    failure = response.ok ? '' : `Last error: ${await response.text()}`;
  } catch {
    failure = 'The command bellwether-gateway graph does not respond. If it has ended, run it again.';
  }
  show();
}

async function poll() {
  try {
    // A forgotten tab should not keep the API server busy.
    if (!document.hidden) await update();
  } finally {
    setTimeout(poll, POLL);
  }
}

function trace(id) {
  if (id === traced) return;
  traced = id;
  show();
}

$('graph').addEventListener('pointerover', event => trace(event.target.closest('.node')?.dataset.id ?? null));
$('graph').addEventListener('pointerleave', () => trace(null));
$('only-trouble').addEventListener('change', show);
$('search').addEventListener('input', () => {
  if (selected()) history.pushState(null, '', '#');
  show();
});
addEventListener('hashchange', show);
addEventListener('resize', show);
setInterval(showHead, 1000);
poll();
