// Where everything stands. Each place is a column and each edge has a row, so that a filter that
// moves slides along its own row, and a predicate stands in the column where it is applied.

export const SUPPLIER = "supplier";
export const CONSUMER = "consumer";
export const CARD = { width: 176, height: 48 };
export const TRUNK = 20; // from the left of a card to the line that feeds those below it

const PAD = 20;
const GAP = 10; // between columns
const TOP = 70;
const ROW = 72;
const INDENT = 42;
const GATE = { first: 262, later: 200 };
const END = 148; // the width of a consumer
const FEEDER = { width: 98, source: 200, gap: 8, row: 62 };
const IDLE_BROKERS = 4; // with more brokers, only those with something to show get a column

// Columns never narrow, or all would shift whenever a filter leaves one.
const widest = new Map();
const widen = (name, width) => widest.set(name, Math.max(widest.get(name) ?? 0, width)).get(name);

const isEnd = (node) => node.kind === "consumer" || node.kind === "sink" || node.of === "consumer";

/** `placed` has nodes that are shown at other places: by id, {places, ghost}. Boxes have the left
 * and the middle of what they hold. */
export function layout(overview, placed, available) {
  const nodes = new Map(overview.nodes.map((each) => [each.id, each]));
  const below = Map.groupBy(overview.edges, (each) => each.above);
  const placesOf = (node) => placed.get(node.id)?.places ?? Object.keys(node.places);
  const columns = columnsOf(overview, [...overview.nodes.flatMap(placesOf), ...[...placed.values()].map((e) => e.ghost)]);
  const rank = (name) => columns.findIndex((each) => each.name === name);
  const boxes = new Map();
  const routes = [];
  let y = TOP;

  function put(id, box) {
    boxes.set(id, { id, y, ...box });
    return boxes.get(id);
  }

  // `trunks` has, by column, the innermost card whose line passes this row.
  function cardAt(node, column, trunks, id, kind = "card") {
    const first = column === SUPPLIER ? PAD + INDENT + GATE.first + 26 : PAD;
    const isLast = column === CONSUMER && isEnd(node);
    const left = trunks[column] && !isLast ? trunks[column].left + INDENT : first;
    return put(id, { kind, node, column, left, isLast, width: isLast ? END : CARD.width });
  }

  function place(node, trunks) {
    const places = placesOf(node).toSorted((a, b) => rank(a) - rank(b));
    const cards = places.map((column, n) => cardAt(node, column, trunks, n ? `${node.id} ${column}` : node.id));
    const ghost = placed.get(node.id)?.ghost;
    if (ghost) cardAt(node, ghost, trunks, `ghost ${node.id}`, "ghost");
    if (cards.length > 1) routes.push({ shape: "parts", from: cards[0].id, to: cards.at(-1).id, node });
    return cards.at(-1);
  }

  function descend(card, outer, depth) {
    const isRoot = depth === 0;
    const trunks = isRoot ? outer : { ...outer, [card.column]: card };
    const edges = below.get(card.node.id) ?? [];
    const isRight = (node) => {
      const column = Math.min(...placesOf(node).map(rank));
      return isRoot || column > rank(card.column) || (isEnd(node) && columns[column].name === CONSUMER);
    };
    const inline = !isRoot && edges.find((edge) => {
      const node = nodes.get(edge.below);
      return isEnd(node) && isRight(node) && edge.predicate === "TRUE" && !edge.right && !boxes.has(node.id);
    });
    if (inline) routes.push({ shape: "inline", edge: inline, from: card.id, to: place(nodes.get(inline.below), trunks).id });
    for (const edge of edges.filter((each) => each !== inline)) {
      const node = nodes.get(edge.below);
      y += ROW;
      const width = isRoot ? GATE.first : GATE.later;
      const gate = put(`gate ${edge.above} ${edge.below}`, { kind: "gate", edge, depth, column: card.column, left: card.left + INDENT, width });
      const shape = boxes.has(node.id) ? "joins" : isRight(node) ? "row" : "under";
      routes.push({ shape, edge, from: card.id, gate: gate.id, to: node.id });
      if (shape === "under") y += ROW + 4;
      if (shape !== "joins") descend(place(node, trunks), trunks, depth + 1);
    }
  }

  const fed = new Set(overview.edges.map((each) => each.below));
  for (const node of overview.nodes.filter((each) => !fed.has(each.id))) {
    const feeders = [...node.feeders, ...(node.more_feeders ? [{ kind: "more", count: node.more_feeders }] : [])];
    let left = PAD;
    y += feeders.length ? 14 : 22;
    feeders.forEach((feeder, n) => {
      const width = feeder.kind === "source" ? FEEDER.source : feeder.kind === "more" ? 64 : FEEDER.width;
      const box = put(`feeder ${n} ${node.id}`, { kind: "feeder", feeder, column: SUPPLIER, left, width });
      routes.push({ shape: "feeds", from: box.id, to: node.id, feeder });
      left += width + FEEDER.gap;
    });
    y += feeders.length ? FEEDER.row + 6 : 0;
    descend(put(node.id, { kind: "card", node, column: SUPPLIER, left: PAD, width: INDENT + GATE.first }), {}, 0);
    y += ROW - 6;
  }
  return { ...spread(columns, boxes, available), boxes, routes, height: y };
}

function columnsOf({ brokers }, places) {
  const used = new Set(places.filter((each) => each && each !== SUPPLIER && each !== CONSUMER));
  const shown = brokers.filter((each) => used.has(each) || brokers.length <= IDLE_BROKERS);
  const between = [...new Set([...shown.toSorted(), ...used])];
  return [SUPPLIER, ...between, CONSUMER].map((name) => ({ name, isBroker: brokers.includes(name) }));
}

/** Give each column its width, with a share of what is left over, and each box its `x`. */
function spread(columns, boxes, available) {
  const all = [...boxes.values()];
  const right = (some) => Math.max(0, ...some.map((each) => each.left + each.width));
  const inner = widen("inner", right(all.filter((each) => each.column === CONSUMER && !each.isLast)));
  for (const each of all.filter((box) => box.isLast)) each.left = inner ? inner + 26 : PAD;
  for (const column of columns) {
    const least = column.name === CONSUMER ? END : CARD.width;
    column.width = widen(`column ${column.name}`, Math.max(PAD + least, right(all.filter((each) => each.column === column.name))) + PAD);
  }
  const needed = columns.reduce((sum, each) => sum + each.width + GAP, GAP);
  const extra = Math.max(0, available - needed) / columns.length;
  let x = GAP;
  for (const column of columns) {
    const shift = column.name === SUPPLIER ? 0 : extra / 2;
    for (const each of all.filter((box) => box.column === column.name)) each.x = Math.round(x + shift + each.left);
    Object.assign(column, { x, width: column.width + extra });
    x += column.width + GAP;
  }
  return { columns, width: x };
}
