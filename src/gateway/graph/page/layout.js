// Arranges a directed graph in columns, with callers to the left of what they call.
// The result depends only on who calls whom, so nothing moves when only the figures change.

export const BOX = { width: 168, height: 64 };
const COLUMN_GAP = { min: 44, max: 120 };
const ROW_GAP = 12;
const SWEEPS = 4;

/**
 * `edges` have the IDs `from` and `to`, which differ. Returns the size of the drawing, the middle of each box's left side by its ID,
 * and for each edge the points of its route from the caller to the callee.
 */
export function layout(ids, edges, availableWidth) {
  const boxes = new Map([...ids].sort().map(id => [id, slot(null, BOX.height)]));
  const links = edges.map(edge => ({ edge, left: boxes.get(edge.from), right: boxes.get(edge.to) }));
  assignColumns([...boxes.values()], links);
  const lanes = addLanes(links);
  const columns = [];
  for (const each of [...boxes.values(), ...lanes]) (columns[each.column] ??= []).push(each);
  const height = arrangeRows(columns);
  const spare = (availableWidth - columns.length * BOX.width) / columns.length;
  const gap = Math.min(Math.max(spare, COLUMN_GAP.min), COLUMN_GAP.max);
  for (const each of columns.flat()) each.x = each.column * (BOX.width + gap);
  const width = columns.length * (BOX.width + gap) - gap;
  return { width, height, boxes, routes: new Map(links.map(link => [link.edge, route(link)])) };
}

/** A place in a column, either for a box or for a lane on which edges pass between the boxes. */
const slot = (column, height) => ({ column, height, x: 0, y: 0, before: new Set(), after: new Set() });

/** Lists what can be reached from `starts`, nearest first. Iterating over a Set also visits what is added on the way. */
function reachable(starts, next) {
  const found = new Set(starts);
  for (const each of found) for (const other of next(each)) found.add(other);
  return found;
}

/** Puts each box to the right of all its callers. A cycle makes that impossible, so one of its links is reversed. */
function assignColumns(boxes, links) {
  const outgoing = new Map(boxes.map(box => [box, links.filter(link => link.left === box)]));
  const clients = boxes.filter(box => links.every(link => link.right !== box));
  // Going outwards from the clients makes the reversed link the one that calls back towards them.
  const ordered = new Set([...reachable(clients, box => outgoing.get(box).map(link => link.right)), ...boxes]);
  const leftOf = new Map(boxes.map(box => [box, []]));
  for (const link of [...ordered].flatMap(box => outgoing.get(box))) {
    link.isReversed = reachable([link.left], box => leftOf.get(box)).has(link.right);
    if (link.isReversed) [link.left, link.right] = [link.right, link.left];
    leftOf.get(link.right).push(link.left);
  }
  const column = box => box.column ??= 1 + Math.max(-1, ...leftOf.get(box).map(column));
  boxes.forEach(column);
}

/** Gives each link a slot in every column that it crosses. Links to one callee share lanes, which keeps a popular service tidy. */
function addLanes(links) {
  const lanes = new Map();
  for (const link of links) {
    link.slots = [link.left];
    for (let column = link.left.column + 1; column < link.right.column; column++) {
      const key = `${column} ${link.edge.to}`;
      if (!lanes.has(key)) lanes.set(key, slot(column, 0));
      link.slots.push(lanes.get(key));
    }
    link.slots.push(link.right);
    link.slots.slice(1).forEach((next, index) => {
      link.slots[index].after.add(next);
      next.before.add(link.slots[index]);
    });
  }
  return lanes.values();
}

/** Moves each slot towards the average height of its neighbours, which removes most crossings. Returns the total height. */
function arrangeRows(columns) {
  const needed = column => column.reduce((sum, each) => sum + each.height + ROW_GAP, 0);
  const height = Math.max(...columns.map(needed));
  const arrange = (column, side) => {
    for (const each of column) {
      if (each[side].size) each.y = [...each[side]].reduce((sum, other) => sum + other.y, 0) / each[side].size;
    }
    column.sort((a, b) => a.y - b.y);
    let top = 0;
    let remaining = needed(column);
    for (const each of column) {
      const room = each.height + ROW_GAP;
      top = Math.min(Math.max(top, each.y - room / 2), height - remaining);
      each.y = top + room / 2;
      top += room;
      remaining -= room;
    }
  };
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    columns.forEach(column => arrange(column, 'before'));
    [...columns].reverse().forEach(column => arrange(column, 'after'));
  }
  return height;
}

function route({ slots, isReversed }) {
  // A reversed link attaches below the middle, so that two services that call each other get two separate lines.
  const points = slots.flatMap(({ x, y, height }) => [x, x + BOX.width].map(x => ({ x, y: isReversed ? y + height / 4 : y })));
  const between = points.slice(1, -1);
  return isReversed ? between.reverse() : between;
}
