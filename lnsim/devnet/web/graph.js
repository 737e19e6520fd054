// Draws nodes, channels and payments. Each half of a channel has the color of the node that owns that balance.

const SVG = "http://www.w3.org/2000/svg";
const COLORS = ["#1f5fd6", "#c2570c", "#15803d", "#9333ea", "#be185d", "#0e7490", "#8a6d0b", "#4f46e5"];
const KINDS = { ours: "lnsim", lnd: "LND", cln: "CLN", eclair: "Eclair" };
const MAX_LABELLED_NODES = 30;
const MAX_MOVING_PAYMENTS = 40;
const LAYOUT_STEPS = 200;
const MARGIN_PX = 64;
const PARALLEL_GAP_PX = 34;
const PAYMENT_MS = 1200;

export const sat = (msat) => Math.floor(msat / 1000).toLocaleString("en-US");

function shape(tag, attributes, ...children) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

const between = (from, to, share) => ({ x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share });

// Depth first: on a circle in this order, the channels of a tree or a ring do not cross.
function walked(names, pairs) {
  const neighbours = new Map(names.map((name) => [name, []]));
  for (const pair of pairs) pair.forEach((name, side) => neighbours.get(name).push(pair[1 - side]));
  const seen = new Set();
  const visit = (name) => seen.has(name) || (seen.add(name), neighbours.get(name).forEach(visit));
  names.toSorted((one, other) => neighbours.get(one).length - neighbours.get(other).length).forEach(visit);
  return [...seen];
}

// Turns the picture so that it is widest from left to right, where labels need the room.
function level(points) {
  const sum = (term) => points.reduce((total, point) => total + term(point), 0);
  const [midX, midY] = [sum(({ x }) => x) / points.length, sum(({ y }) => y) / points.length];
  const turn = Math.atan2(sum(({ x, y }) => 2 * (x - midX) * (y - midY)), sum(({ x, y }) => (x - midX) ** 2 - (y - midY) ** 2)) / 2;
  const [cos, sin] = [Math.cos(turn), Math.sin(turn)];
  for (const point of points) [point.x, point.y] = [point.x * cos + point.y * sin, point.y * cos - point.x * sin];
}

// Fruchterman-Reingold from a circle, so that a network looks the same at each load. Returns places from 0 to 1.
export function layout(names, pairs) {
  const angle = (index) => (2 * Math.PI * index) / names.length;
  const points = new Map(walked(names, pairs).map((name, index) => [name, { x: Math.cos(angle(index)), y: Math.sin(angle(index)) }]));
  const all = [...points.values()];
  const length = 1.5 / Math.sqrt(names.length);
  for (let step = LAYOUT_STEPS; step > 0; step--) {
    for (const point of all) {
      [point.dx, point.dy] = [-point.x / 2, -point.y / 2];
      for (const other of all) {
        const [x, y] = [point.x - other.x, point.y - other.y];
        const push = (length * length) / (x * x + y * y + 1e-6);
        point.dx += x * push;
        point.dy += y * push;
      }
    }
    for (const pair of pairs) {
      const [one, other] = pair.map((name) => points.get(name));
      const [x, y] = [one.x - other.x, one.y - other.y];
      const pull = Math.hypot(x, y) / length;
      [one.dx, one.dy, other.dx, other.dy] = [one.dx - x * pull, one.dy - y * pull, other.dx + x * pull, other.dy + y * pull];
    }
    for (const point of all) {
      const factor = Math.min(1, (0.1 * step) / LAYOUT_STEPS / (Math.hypot(point.dx, point.dy) + 1e-9));
      point.x += point.dx * factor;
      point.y += point.dy * factor;
    }
  }
  level(all);
  for (const axis of ["x", "y"]) {
    const values = all.map((point) => point[axis]);
    const [least, most] = [Math.min(...values), Math.max(...values)];
    for (const point of all) point[axis] = 0.5 + (point[axis] - (least + most) / 2) / Math.max(most - least, 1);
  }
  return points;
}

export class Graph {
  #svg;
  #select;
  #places = new Map();
  #dragged = new Map(JSON.parse(localStorage.getItem("places") ?? "[]"));
  #lines = new Map(); // by channel id: the point at each node
  #laidOut = "";
  #drawn = "";
  #last = null;

  constructor(svg, select) {
    [this.#svg, this.#select] = [svg, select];
    new ResizeObserver(() => this.#redraw()).observe(svg);
  }

  draw(state, selected) {
    this.#last = [state, selected];
    const nodes = new Map(state.nodes.map((node) => [node.name, node]));
    for (const name of state.channels.flatMap((channel) => channel.nodes)) {
      if (!nodes.has(name)) nodes.set(name, { name, answers: true, isForeign: true }); // such as an application's own node
    }
    const pairs = [...new Set(state.channels.map((channel) => channel.nodes.join(" ")))].sort();
    const structure = JSON.stringify([[...nodes.keys()], pairs]);
    if (structure !== this.#laidOut) this.#places = layout([...nodes.keys()], pairs.map((pair) => pair.split(" ")));
    this.#laidOut = structure;
    const size = [this.#svg.clientWidth, this.#svg.clientHeight];
    const picture = JSON.stringify([[...nodes.values()], state.channels, selected, size, [...this.#dragged]]);
    if (picture === this.#drawn) return;
    this.#drawn = picture;
    const isCrowded = nodes.size > MAX_LABELLED_NODES;
    const colors = new Map([...nodes.keys()].map((name, index) => [name, COLORS[index % COLORS.length]]));
    const radius = isCrowded ? 8 : 26;
    const focused = document.activeElement?.dataset?.id;
    this.#svg.classList.toggle("crowded", isCrowded);
    this.#lines.clear();
    const channels = state.channels.map((channel) => this.#channel(channel, state.channels, colors, radius));
    const circles = [...nodes.values()].map((node) => this.#node(node, colors.get(node.name), radius));
    this.#svg.querySelector("#channels").replaceChildren(...channels);
    this.#svg.querySelector("#nodes").replaceChildren(...circles);
    for (const element of [...channels, ...circles]) {
      const { id } = element.dataset;
      element.classList.toggle("selected", id === selected);
      element.onkeydown = (event) => ["Enter", " "].includes(event.key) && this.#select(id);
      if (id === focused) element.focus();
    }
  }

  // A dot that runs along the channel, from its sender.
  showPayment({ channel_id: channelId, sender, amount_msat: amountMsat }, delayMs) {
    const [ends, layer] = [this.#lines.get(channelId), this.#svg.querySelector("#payments")];
    if (!ends?.has(sender) || layer.childElementCount >= MAX_MOVING_PAYMENTS) return;
    const path = [ends.get(sender), [...ends].find(([name]) => name !== sender)[1]];
    const dot = shape("g", { opacity: 0 }, shape("circle", { r: 8 }), shape("text", { y: 24 }, `${sat(amountMsat)} sat`));
    layer.append(dot);
    const frames = path.map(({ x, y }) => ({ transform: `translate(${x}px, ${y}px)`, opacity: 1 }));
    dot.animate(frames, { duration: PAYMENT_MS, delay: delayMs }).onfinish = () => dot.remove();
  }

  #redraw() {
    if (this.#last) this.draw(...this.#last);
  }

  #point(name) {
    const { x, y } = this.#dragged.get(name) ?? this.#places.get(name);
    const [width, height] = [this.#svg.clientWidth - 2 * MARGIN_PX, this.#svg.clientHeight - 2 * MARGIN_PX];
    return { x: MARGIN_PX + x * width, y: MARGIN_PX + y * height };
  }

  #channel(channel, all, colors, radius) {
    const parallel = all.filter((other) => other.nodes.join() === channel.nodes.join());
    const centers = channel.nodes.map((name) => this.#point(name));
    const length = Math.hypot(centers[1].x - centers[0].x, centers[1].y - centers[0].y) || 1;
    const gap = Math.min(PARALLEL_GAP_PX, (2 * radius) / parallel.length);
    const aside = ((parallel.indexOf(channel) - (parallel.length - 1) / 2) * gap) / length;
    const shift = { x: (centers[0].y - centers[1].y) * aside, y: (centers[1].x - centers[0].x) * aside };
    const shifted = centers.map(({ x, y }) => ({ x: x + shift.x, y: y + shift.y }));
    const inset = Math.sqrt(radius ** 2 - (aside * length) ** 2) / length;
    const ends = [between(...shifted, inset), between(...shifted, 1 - inset)];
    this.#lines.set(channel.channel_id, new Map(channel.nodes.map((name, side) => [name, ends[side]])));
    const [first, second] = channel.balances_msat;
    const split = between(...ends, first / (first + second || 1));
    const line = (from, to, more) => shape("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, ...more });
    const label = (share, text, kind = "") => {
      const { x, y } = between(...ends, share);
      return shape("text", { x, y: y + 4, class: kind }, text);
    };
    const isUsable = channel.state === "usable";
    const note = isUsable ? (channel.htlcs ? `${channel.htlcs} in flight` : "") : channel.state;
    const stagger = parallel.indexOf(channel) % 2 ? 0.1 : 0;
    const group = shape(
      "g",
      { class: isUsable ? "channel" : "channel unusable", ...this.#focusable(channel.channel_id, `Channel ${channel.nodes.join(" - ")}`) },
      line(...ends, { class: "reach" }),
      ...ends.map((end, side) => line(end, split, { class: "side", stroke: colors.get(channel.nodes[side]) })),
      label(0.22 + stagger, sat(first)),
      label(0.78 - stagger, sat(second)),
      label(0.5, note, "state"),
    );
    group.onpointerdown = () => this.#select(channel.channel_id);
    return group;
  }

  #node(node, color, radius) {
    const { x, y } = this.#point(node.name);
    const name = node.isForeign ? `${node.name.slice(0, 8)}…` : node.name;
    const group = shape(
      "g",
      { class: node.answers ? "node" : "node down", transform: `translate(${x} ${y})`, ...this.#focusable(node.name, `Node ${name}`) },
      shape("circle", { r: radius, fill: color }),
      shape("text", { y: 4, class: "kind" }, KINDS[node.implementation] ?? node.implementation ?? "?"),
      shape("text", { y: radius + 16, class: "name" }, node.answers ? name : `${name} (${node.is_up ? "no answer" : "down"})`),
    );
    group.onpointerdown = (event) => this.#drag(node.name, event);
    return group;
  }

  #focusable(id, label) {
    return { "data-id": id, tabindex: 0, role: "button", "aria-label": label };
  }

  #drag(name, start) {
    const [svg, box] = [this.#svg, this.#svg.getBoundingClientRect()];
    const share = (px, size) => Math.min(1, Math.max(0, (px - MARGIN_PX) / (size - 2 * MARGIN_PX)));
    svg.setPointerCapture(start.pointerId);
    svg.onpointermove = (event) => {
      if (Math.hypot(event.clientX - start.clientX, event.clientY - start.clientY) < 5) return;
      this.#dragged.set(name, { x: share(event.clientX - box.left, box.width), y: share(event.clientY - box.top, box.height) });
      this.#redraw();
    };
    svg.onlostpointercapture = () => {
      svg.onpointermove = null;
      localStorage.setItem("places", JSON.stringify([...this.#dragged]));
    };
    this.#select(name);
  }
}
