// Asks the node that served this page, with the calls that everybody can make; nothing comes from elsewhere.

const EVERY_MS = 1000;      // the cluster
const CHANNELS_MS = 4000;   // lists may be long
const PROFIT_MS = 60_000;   // it reads the whole ledger
const SPAN_S = 120;         // of the curves
const MOST_CHANNELS = 200;
const MOST_OFFERS = 50;
const MOST_NEWS = 40;
const MOST_NOTES = 4;
const MESSAGE_TYPE = 34349334;  // the custom record of a keysend's chat message

const $ = (id) => document.getElementById(id);
const count = new Intl.NumberFormat("en-US");
// Whole sats only: beside 7,118 sat, 17.583 sat would read as more.
const sat = (msat) => (msat > 0 && msat < 1000 ? "<1" : count.format(Math.floor(msat / 1000)));
const exact = (msat) => (msat % 1000 ? `${count.format(msat)} msat` : `${sat(msat)} sat`);

// Other people's text: without control characters, and isolated, so that it cannot reorder what is around it.
const foreign = (text) => element("bdi", {}, text.replace(/[\p{Cc}\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu, "\ufffd"));

async function ask(name, given = {}) {
  const answer = await fetch(`call/${name}`, {
    method: "POST",
    headers: { "Content-Type": "application/json", "X-Asked-By": "page" },
    body: JSON.stringify(given),
  });
  if (name === "events" && answer.ok) return answer.body;
  const said = await answer.json();
  if (!answer.ok) throw new Error(said.error ?? answer.statusText);
  return said;
}

// element("li", {class: "x"}, "text", child): what peers wrote is text, never markup
function element(tag, given = {}, ...inside) {
  const made = tag === "svg" || tag === "path"
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(given)) {
    if (name === "onclick") made.onclick = value;
    else made.setAttribute(name, value);
  }
  made.append(...inside);
  return made;
}

const pairs = (entries) => entries.flatMap(([name, value]) => [element("dt", {}, name), element("dd", {}, value)]);

function size(bytes) {
  const unit = ["B", "kB", "MB", "GB", "TB"];
  let step = 0;
  for (; bytes >= 1000 && step < unit.length - 1; step++) bytes /= 1000;
  return `${bytes.toFixed(step && bytes < 100 ? 1 : 0)} ${unit[step]}`;
}

// One value a second, the newest last. A null is a second offline, and `marks` are drawn as bars on the same scale.
function curve(svg, values, width, height, marks = []) {
  if (values.length < 2) return svg.replaceChildren();
  const most = Math.max(1, ...values, ...marks), step = width / (SPAN_S - 1);
  const x = (index) => ((SPAN_S - values.length + index) * step).toFixed(1);
  const y = (value) => (height - 3 - (value / most) * (height - 8)).toFixed(1);
  const points = values.map((value, index) => `${x(index)},${y(value)}`).join("L");
  svg.replaceChildren(
    element("path", { class: "area", d: `M${x(0)},${height}L${points}L${width},${height}Z` }),
    element("path", { class: "gap", d: values.map((value, index) => (value === null ? `M${x(index)},0h${-step}V${height}h${step}Z` : "")).join("") }),
    element("path", { class: "line", d: `M${points}` }),
    element("path", { class: "mark", d: marks.map((value, index) => (value ? `M${x(index)},${height}V${Math.min(y(value), height - 10)}` : "")).join("") }),
  );
}

function append(series, value) {
  series.push(value);
  series.splice(0, series.length - SPAN_S);
}

// the cluster

const frontends = new Map();  // id -> {card, before, traffic}

function state(kind, text) {
  $("state").className = kind;
  $("state-text").textContent = text;
}

async function question(text) {
  const box = $("question");
  $("question-text").textContent = text;
  box.returnValue = "no";
  box.showModal();
  await new Promise((closed) => box.addEventListener("close", closed, { once: true }));
  return box.returnValue === "yes";
}

async function drain(id, isServing, sessions) {
  const text = isServing
    ? `Move the ${sessions} peers of ${id} to the other frontends, within a minute?`
    : `Let ${id} accept peers again?`;
  if (!await question(text)) return;
  try {
    await ask(isServing ? "drain" : "undrain", { frontend: id });
  } catch (error) {
    note(error.message);
  }
}

function card(id) {
  const made = {
    state: element("small"), sessions: element("span", { class: "many" }),
    curve: element("svg", { viewBox: "0 0 200 34", preserveAspectRatio: "none", "aria-hidden": "true" }),
    text: element("p", { class: "soft" }), button: element("button", { type: "button" }), traffic: [], before: null,
  };
  made.card = element("div", { role: "listitem", "data-id": id },
    element("h3", {}, id, made.state), element("p", {}, made.sessions, " ", element("small", {}, "peers")),
    made.curve, made.text, made.button);
  return made;
}

function showFrontend(each, now) {
  const known = frontends.get(each.id) ?? card(each.id);
  frontends.set(each.id, known);
  const bytes = each.bytes_in + each.bytes_out;
  if (known.before && bytes >= known.before.bytes) {
    append(known.traffic, (bytes - known.before.bytes) / ((now - known.before.now) / 1000));
  }
  known.before = { bytes, now };
  known.card.className = `card frontend ${each.state}`;
  known.state.textContent = each.state;
  known.sessions.textContent = count.format(each.sessions);
  known.text.textContent = `Traffic, last 2 min: ${size(known.traffic.at(-1) ?? 0)}/s now. Link ${each.delay_ms.toFixed(1)} ms.`;
  curve(known.curve, known.traffic, 200, 34);
  const isServing = each.state === "serving" || each.state === "syncing";
  known.button.textContent = isServing ? "Drain" : "Undrain";
  known.button.hidden = !controls;
  known.button.onclick = () => drain(each.id, isServing, each.sessions);
  return known.card;
}

function showAway(id, held) {
  const known = frontends.get(id) ?? card(id);
  frontends.set(id, known);
  known.card.className = "card frontend away";
  known.state.textContent = "offline";
  known.sessions.textContent = count.format(held);
  known.text.textContent = "sessions held until it returns";
  known.button.hidden = true;
  known.before = null;
  append(known.traffic, null);
  curve(known.curve, known.traffic, 200, 34);
  return known.card;
}

function place(parent, cards) {
  // moved only where the order changed: a button that has the focus keeps it
  cards.forEach((each, index) => { if (parent.children[index] !== each) parent.insertBefore(each, parent.children[index] ?? null); });
  while (parent.children.length > cards.length) parent.lastChild.remove();
}

let controls = false, maySplice = false;
const gone = new Map();  // frontends that ended, for a while

async function showCluster() {
  const now = performance.now();
  const [cluster, alarms] = await Promise.all([ask("cluster"), ask("alarms")]);
  const { backend } = cluster;
  const here = new Set(cluster.frontends.map((each) => each.id));
  const away = new Map(cluster.away.map((each) => [each.id, each.held]));
  for (const id of frontends.keys()) if (!here.has(id) && !away.has(id)) gone.set(id, gone.get(id) ?? now);
  for (const [id, since] of gone) {
    if (here.has(id) || now - since > 30_000) { gone.delete(id); if (!here.has(id)) frontends.delete(id); } else away.set(id, away.get(id) ?? 0);
  }
  const cards = [
    ...cluster.frontends.map((each) => [each.id, showFrontend(each, now)]),
    ...[...away].map(([id, held]) => [id, showAway(id, held)]),
  ].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
  place($("frontends"), cards.map(([, each]) => each));
  $("epoch").textContent = `leader, epoch ${backend.epoch}`;
  $("backend").replaceChildren(...pairs([
    ["block", count.format(backend.block_height)], ["channels", count.format(backend.channels)],
    ["peers", count.format(cluster.frontends.reduce((sum, each) => sum + each.sessions, 0))],
    ["graph", `${count.format(backend.graph_sequence)} updates`], ["version", backend.version],
  ]));
  $("alarms").hidden = !alarms.length;
  $("alarms").replaceChildren(...alarms.map((each) =>
    element("li", each.urgent ? { class: "urgent" } : {}, each.text, element("small", {}, each.remedy))));
  const urgent = alarms.some((each) => each.urgent);
  state(urgent ? "bad" : "good", urgent ? "needs attention" : "healthy");
}

async function showNode() {
  const node = await ask("getinfo");
  $("alias").textContent = document.title = node.alias;
  $("about").replaceChildren(element("code", {}, node.node_id), ` on ${node.network}`);
  $("totals").replaceChildren(...[
    ["forwarded", count.format(node.forwards.settled)], ["earned, sat", sat(node.forwards.fee_msat)],
    ["in flight", count.format(node.forwards.pending + node.sent.pending)],
    ["sent", count.format(node.sent.settled)], ["received", count.format(node.received.count)],
  ].map((pair) => element("div", {}, ...pairs([pair]))));
}

// the wallet

const MIGRATION = {
  funding_reserve: "Migrating: the anchor reserve is moving to the built-in wallet.",
  sweeping: "Migrating: the rest of bitcoind's wallet is on its way.",
  watching: "Migrated. Whatever bitcoind's wallet still receives is swept.",
};

function* walletNotes({ rescan, migration }) {
  if (rescan) {
    yield element("p", {}, element("progress", { max: 100, value: rescan.percent, "aria-label": "Rescan" }),
      ` Rescanning, at block ${count.format(rescan.height)} of ${count.format(rescan.to_height)}. The balance may be incomplete.`);
  }
  if (migration) {
    yield element("p", {}, MIGRATION[migration.state], migration.left_sat ? ` It holds ${count.format(migration.left_sat)} sat.` : "");
  }
}

async function showWallet() {
  const status = await ask("walletstatus");
  $("wallet-kind").textContent = status.kind === "builtin" ? "built in" : `bitcoind's ${status.name}`;
  const notes = [...walletNotes(status)];
  // an alarm says why a wallet does not answer; that is no reason to hide the rest of the page's state
  const wallet = await ask("wallet").catch((error) => { notes.push(element("p", { class: "soft" }, error.message)); });
  $("wallet-notes").replaceChildren(...notes);
  $("wallet").replaceChildren(...(wallet ? [
    ["confirmed, sat", wallet.confirmed_sat], ["unconfirmed, sat", wallet.unconfirmed_sat],
    ["anchor reserve, sat", wallet.kept_for_closes_sat], ["free to spend, sat", wallet.free_sat],
  ] : []).map(([name, value]) => element("div", {}, ...pairs([[name, count.format(value)]]))));
}

async function showStress() {
  const stress = await ask("stress", { cached: true }).catch(() => null);  // the wallet's section says why
  $("stress-section").hidden = !stress?.channels;
  if (!stress) return;
  const { peers_close: theirs, we_close: ours } = stress;
  const lost = Math.max(theirs.lost_sat, ours.lost_sat);
  $("stress-about").textContent = `if all channels were force-closed at ${count.format(stress.feerate_per_kw / 250)} sat/vB`;
  $("stress").replaceChildren(...[
    ["fees if peers close, sat", theirs.fee_sat], ["fees if we close, sat", ours.fee_sat],
    ["HTLCs lost, sat", lost, lost], ["deposit needed, sat", stress.deposit_sat, stress.deposit_sat],
  ].map(([name, value, isBad]) => element("div", isBad ? { class: "short" } : {}, ...pairs([[name, count.format(value)]]))));
}

// offers

const price = (offer) => (offer.amount_msat === null ? "any amount" : exact(offer.amount_msat));
let shownOffers = "";

async function withOffers(work) {
  $("offer-error").hidden = true;
  try {
    await work();
    await showOffers();
  } catch (error) {
    $("offer-error").textContent = error.message;
    $("offer-error").hidden = false;
  }
}

async function showCode(offer) {
  $("offer-qr").src = (await ask("offerqr", { offer_id: offer.offer_id })).image;
  $("offer-title").replaceChildren(element("bdi", {}, offer.description || "Offer"), " ",
    element("small", {}, price(offer)));
  $("offer-text").textContent = offer.bolt12;
  $("offer-copy").textContent = "Copy";
  $("offer").showModal();
}

async function disable(offer) {
  if (await question(`Disable offer ${offer.offer_id.slice(0, 16)}? Nobody can pay it any more, and this cannot be undone.`)) {
    await ask("disableoffer", { offer_id: offer.offer_id });
  }
}

function offerRow(offer) {
  const button = (text, work) => element("button", { type: "button", onclick: () => withOffers(() => work(offer)) }, text);
  const buttons = offer.state === "active" ? [button("QR code", showCode), " ", controls ? button("Disable", disable) : ""] : [];
  return element("tr", {},
    element("td", {}, element("code", {}, offer.offer_id.slice(0, 16))),
    element("td", { class: "bar", title: offer.description }, element("bdi", {}, offer.description)),
    ...[price(offer), count.format(offer.payments), sat(offer.received_msat)].map((text) => element("td", { class: "number" }, text)),
    element("td", {}, offer.state), element("td", {}, ...buttons));
}

async function showOffers() {
  const offers = await ask("offers", { count: MOST_OFFERS });
  const now = JSON.stringify(offers);
  if (now === shownOffers) return;  // a button that has the focus keeps it
  shownOffers = now;
  $("offers-section").hidden = !offers.length && !controls;
  $("new-offer").hidden = !controls;
  $("offer-count").textContent = offers.length < MOST_OFFERS ? offers.length : `the newest ${MOST_OFFERS}`;
  const numbers = ["price", "payments", "received, sat"];
  const head = ["offer", "for", ...numbers, "state", ""].map((name) => element("th", numbers.includes(name) ? { class: "number" } : {}, name));
  $("offers").replaceChildren(...(offers.length ? [element("tr", {}, ...head), ...offers.map(offerRow)] : []));
}

$("new-offer").onsubmit = (event) => {
  event.preventDefault();
  const { description, sat: amount } = event.target.elements;
  withOffers(async () => {
    const offer = await ask("createoffer", { description: description.value, amount_msat: amount.value ? `${amount.valueAsNumber}sat` : null });
    event.target.reset();
    await showCode(offer);
  });
};

$("offer-copy").onclick = async () => {
  getSelection().selectAllChildren($("offer-text"));  // a page without TLS has no clipboard
  const isCopied = await navigator.clipboard?.writeText($("offer-text").textContent).then(() => true, () => false);
  $("offer-copy").textContent = isCopied ? "Copied" : "Selected";
};

// channels

const BALANCE = ["local, sat", "", "remote, sat"];
// ids of one funding transaction differ only at their end
const channelName = (each) => each.short_channel_id ?? `${each.channel_id.slice(0, 10)}..${each.channel_id.slice(-4)}`;

function balances(each) {
  // what a close has paid is in the wallet, and the rest is listed with the force closes
  if (["closed", "force closed", "force closing", "recovering"].includes(each.state)) return BALANCE.map(() => element("td"));
  return [
    element("td", { class: "number" }, sat(each.local_msat)),
    element("td", { class: "bar" }, element("span", { class: "balance" }, element("i", { style: `width:${100 * each.local_msat / (1000 * each.capacity_sat || 1)}%` }))),
    element("td", { class: "number" }, sat(each.remote_msat))];
}

function outputs(close) {
  const known = [...close.claims, ...close.expected];
  if (known.length) return known;
  if (!close.commitment) return [{ what: "unknown", sat: 0, state: "waits for the peer's force close" }];
  return [{ what: "nothing to sweep", sat: 0, state: close.depth ? `${close.depth} confirmations` : "unconfirmed" }];
}

const pendingSplice = (each) => each.splices.findLast((splice) => splice.state !== "conflicted");

function spliceNote(each) {
  const splice = pendingSplice(each);
  if (!splice) return "";
  const progress = splice.depth ? `${splice.depth} confirmation${splice.depth > 1 ? "s" : ""}` : splice.state;
  return element("small", { title: splice.txid }, `splicing to ${count.format(splice.capacity_sat)} sat, ${progress}`);
}

async function spliceChannel(each) {
  const box = $("splice"), form = box.querySelector("form");
  $("splice-title").textContent = `Splice ${channelName(each)}`;
  form.reset();
  box.returnValue = "no";
  box.showModal();
  await new Promise((closed) => box.addEventListener("close", closed, { once: true }));
  const sign = { in: 1, out: -1 }[box.returnValue];
  if (sign) await ask("splice", { channel_id: each.channel_id, amount_sat: sign * form.elements.sat.valueAsNumber });
}

async function bumpSplice(each) {
  if (await question(`Pay a higher fee for the splice of ${channelName(each)}?`)) await ask("bumpsplice", { channel_id: each.channel_id });
}

function spliceButton(each) {
  const splice = pendingSplice(each);
  if (!each.usable || (splice && splice.state !== "unconfirmed")) return "";
  const onclick = async () => {
    $("splice-error").hidden = true;
    try {
      await (splice ? bumpSplice : spliceChannel)(each);
      await showChannels();
    } catch (error) {
      $("splice-error").textContent = error.message;
      $("splice-error").hidden = false;
    }
  };
  return element("button", { type: "button", onclick }, splice ? "Bump fee" : "Splice");
}

let shownChannels = "";

async function showChannels() {
  const [channels, { closes }, peers] = await Promise.all([ask("channels"), ask("closes", { mempool: true }), ask("peers")]);
  const aliases = new Map(peers.map((each) => [each.node_id, each.alias]));
  channels.sort((a, b) => b.capacity_sat - a.capacity_sat);
  $("channel-count").textContent = channels.length > MOST_CHANNELS ? `${count.format(channels.length)}, the largest ${MOST_CHANNELS}` : channels.length;
  const now = JSON.stringify([channels.slice(0, MOST_CHANNELS), closes, [...aliases]]);
  if (now === shownChannels) return;  // a button that has the focus keeps it
  shownChannels = now;
  const head = ["channel", "peer", "state", ...BALANCE, ...(maySplice ? [""] : [])];
  $("channels").replaceChildren(
    element("tr", {}, ...head.map((name) => element("th", BALANCE.includes(name) && name ? { class: "number" } : {}, name))),
    ...channels.slice(0, MOST_CHANNELS).map((each) => element("tr", {},
      element("td", {}, channelName(each)), element("td", { title: each.node_id }, foreign(aliases.get(each.node_id) ?? ""), " ", element("code", { class: "soft" }, each.node_id.slice(0, 16))),
      element("td", {}, each.state, spliceNote(each)),
      ...balances(each), ...(maySplice ? [element("td", {}, spliceButton(each))] : []))));
  $("closes-section").hidden = !closes.length;
  $("closes").replaceChildren(element("tr", {}, ...["channel", "peer", "output", "sat", "deadline", "state"].map((name) => element("th", {}, name))),
    ...closes.flatMap((close) => outputs(close)
      .map((each) => element("tr", {}, element("td", {}, channelName(close)),
        element("td", {}, foreign(aliases.get(close.node_id) ?? ""), " ", element("code", { class: "soft" }, close.node_id.slice(0, 8))), element("td", {}, each.what.replaceAll("_", " ")),
        element("td", { class: "number" }, count.format(each.sat)), element("td", {}, each.deadline_height ?? "–"), element("td", {}, each.state)))));
}

// what passes

const rates = { settled: [0], failed: [0] };  // the last second is still being counted
let news = [];  // the newest first
let isNewsShown = true;
const names = new Map();  // {node_id, alias} by node id or short channel id

const clock = (timeS) => {
  const time = new Date(timeS * 1000);
  return Date.now() - time < 86_400_000 ? time.toTimeString().slice(0, 8) : time.toLocaleDateString("en-US", { month: "short", day: "numeric" });
};
const line = (kind, timeS, ...cells) => element("li", { class: kind }, element("span", { class: "soft" }, clock(timeS)), ...cells);

function note(text) {
  $("notes").prepend(line("", Date.now() / 1000, element("span", {}, text)));
  while ($("notes").children.length > MOST_NOTES) $("notes").lastChild.remove();
}

function message({ custom_records: records }) {
  const bytes = (records[MESSAGE_TYPE] ?? "").match(/../g) ?? [];
  return new TextDecoder().decode(Uint8Array.from(bytes, (pair) => parseInt(pair, 16)));
}

// An entry of the list, or null. `about` has text, and ids to be shown with their aliases.
function entryOf(kind, event) {
  const { status } = event;
  if (kind === "forward") {
    return {
      key: event.number, status, timeS: event.ended_s, about: [{ id: event.in_channel }, " → ", { id: event.out_channel }],
      outcome: status === "settled" ? `${sat(event.out_msat)} sat` : event.reason.replaceAll("_", " "),
    };
  }
  if (kind === "payment" && status !== "running") {
    return {
      key: `${status} ${event.payment_hash} ${event.begun_s}`, status, timeS: event.ended_s ?? event.number / 1e6,
      about: ["sent to ", { id: event.destination }], outcome: status === "settled" ? `${sat(event.amount_msat)} sat` : event.reason,
    };
  }
  if (kind !== "invoice" || !event.paid) return null;
  const text = [event.description, event.payer_note].filter(Boolean).join("; ") || message(event);
  return { key: event.payment_hash, status: "settled", timeS: event.received_s, about: [`received${text ? `: ${text}` : ""}`], outcome: `${sat(event.received_msat)} sat` };
}

function addNews(entries) {
  const all = new Map([...news, ...entries.filter(Boolean)].map((entry) => [entry.key, entry]));
  news = [...all.values()].sort((a, b) => b.timeS - a.timeS).slice(0, MOST_NEWS);
  isNewsShown = false;
}

const isChannel = (id) => id.includes("x");

function named({ id }) {
  if (!id) return ["?"];
  const alias = names.get(id)?.alias.trim();
  if (!alias) return [id.slice(0, isChannel(id) ? undefined : 16)];
  return [foreign(alias), " ", element("small", {}, isChannel(id) ? id : id.slice(0, 8))];
}

async function showNews() {
  if (isNewsShown) return;
  isNewsShown = true;
  const shown = news, ids = new Set(shown.flatMap((entry) => entry.about).map((part) => part.id).filter(Boolean));
  for (const [id, name] of names) if (!ids.has(id) || !name?.alias) names.delete(id);  // an alias may come later
  const missing = [...ids].filter((id) => !names.has(id));
  if (missing.length) {
    const { nodes, channels } = await ask("names", { node_ids: missing.filter((id) => !isChannel(id)), short_channel_ids: missing.filter(isChannel) })
      .catch(() => ({ nodes: [], channels: [] }));  // the ids will do
    for (const name of [...nodes, ...channels]) names.set(name.short_channel_id ?? name.node_id, name);
  }
  $("news").replaceChildren(...shown.map((entry) => line(entry.status, entry.timeS,
    element("span", {}, ...entry.about.flatMap((part) => (typeof part === "string" ? part : named(part)))), element("span", {}, entry.outcome))));
}

function hear(event) {
  if (event.kind === "note") return note(event.text);
  const entry = entryOf(event.kind, event);
  if (!entry) return;
  const series = rates[entry.status === "settled" ? "settled" : "failed"];
  series[series.length - 1]++;
  addNews([entry]);
}

// What happened before the page was opened, while it was hidden, or while the node did not answer.
async function loadHistory() {
  const newest = { count: MOST_NEWS };
  const [recent, settled, failed, payments, invoices] = await Promise.all([
    ask("recent"), ask("forwards", newest), ask("forwards", { ...newest, failed: true }), ask("payments", newest),
    ask("invoices", { ...newest, state: "settled" })]);
  Object.assign(rates, { settled: recent.settled, failed: recent.failed });
  for (const { id, bytes_per_s: traffic } of recent.frontends) {
    const known = frontends.get(id) ?? card(id);
    frontends.set(id, known);
    if (traffic.length >= known.traffic.length || known.isStale) known.traffic = traffic;  // a new backend knows less
    known.isStale = false;
    curve(known.curve, known.traffic, 200, 34);
  }
  addNews([
    ...[...settled, ...failed].map((forward) => entryOf("forward", forward)),
    ...payments.map((payment) => entryOf("payment", payment)), ...invoices.map((invoice) => entryOf("invoice", invoice))]);
  showRates();
}

async function listen() {
  const reader = (await ask("events", { kinds: ["forward", "payment", "invoice", "note"] })).pipeThrough(new TextDecoderStream()).getReader();
  try {
    await loadHistory();
    let rest = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      lines.forEach((text) => hear(JSON.parse(text)));
    }
  } finally {
    reader.cancel().catch(() => {});  // the node serves few streams
  }
}

function showRates() {
  const { settled, failed } = rates, failures = failed.reduce((sum, value) => sum + value, 0);
  curve($("rate"), settled, 600, 120, failed);
  $("rate-text").textContent = `Settled payments per second, last 2 min: ${count.format(settled.at(-1))} now, peak ${count.format(Math.max(...settled))}`
    + (failures ? `. In red: ${count.format(failures)} failed` : "");
}

setInterval(() => {
  showRates();
  Object.values(rates).forEach((series) => append(series, 0));
}, 1000);

document.addEventListener("visibilitychange", () => {
  if (document.hidden) frontends.forEach((known) => { known.isStale = true; });
  else Promise.all([loadHistory(), showProfit()]).catch((error) => state("bad", error.message));
});

// profit

const signedSat = (msat) => (msat === null ? "–" : msat < 0 ? `−${sat(-msat)}` : sat(msat));
const onChainMsat = (row) => (row.net_msat === null ? null : row.open_fee_msat + row.splice_fee_msat + row.close_fee_msat);
const dateTime = (timeS) => `${new Date(timeS * 1000).toISOString().slice(0, 16).replace("T", " ")} UTC`;
const PROFIT = {
  "net": (row) => signedSat(row.net_msat),
  "yield": (row) => (Number.isInteger(row.yield_ppm) ? `${(row.yield_ppm / 10_000).toFixed(2).replace("-", "−")} %` : "–"),
  // rounded down, so that 100 % means no outage
  "uptime": (row) => (row.observed_s ? `${Math.floor(1000 * row.uptime_s / row.observed_s) / 10} %` : "–"),
  "drops": (row) => (row.observed_s ? count.format(row.disconnections) : "–"),
  "forwards in": (row) => count.format(row.forwards_in),
  "forwards out": (row) => count.format(row.forwards_out),
  "missed": (row) => (row.capital_sat === null && !row.liquidity_failures ? "–" : count.format(row.liquidity_failures)),
  "earned": (row) => sat(row.earned_msat),
  "on-chain fees": (row) => signedSat(onChainMsat(row)),
  "rebalance fees": (row) => sat(row.rebalance_fee_msat),
  "capital": (row) => (Number.isInteger(row.capital_sat) ? count.format(row.capital_sat) : "–"),
};

function profitRow(row, kind, ...title) {
  const cells = Object.entries(PROFIT).map(([name, text]) =>
    element("td", { class: row.net_msat < 0 && ["net", "yield"].includes(name) ? "number loss" : "number" }, text(row)));
  return element("tr", { class: kind, title: row.node_id ?? "" }, element("td", {}, ...title), ...cells);
}

function channelProfitRow(row) {
  const seen = row.state === "peer offline" && row.last_seen_s ? `last seen ${dateTime(row.last_seen_s).slice(0, 10)}` : row.state;
  const alias = row.peer_alias.trim() ? [foreign(row.peer_alias), " "] : [];
  return profitRow(row, "", element("span", { class: "alias" }, element("code", { class: "soft" }, row.node_id.slice(0, 8)), " ", ...alias),
    element("small", { class: "alias" }, channelName(row), row.state === "normal" ? "" : `, ${seen}`));
}

async function showProfit() {
  const days = $("period").value;
  const report = await ask("profit", { since_s: days === "all" ? 0 : Date.now() / 1000 - days * 86_400 }).catch((error) => error);
  if (days !== $("period").value) return;  // a later answer is on its way
  const notes = report instanceof Error ? [`Not up to date: ${report.message}`] : [
    report.recorded_since_s && `Uptime, capital and missed forwards are unknown before ${dateTime(report.recorded_since_s)}, when this release first ran.`,
    report.ledger_error && `On-chain fees, net and yield are unknown: ${report.ledger_error}`];
  $("profit-notes").replaceChildren(...notes.filter(Boolean).map((text) => element("p", {}, text)));
  if (report instanceof Error) return;
  const { channels, unattributed, total } = report, half = MOST_CHANNELS / 2, isCut = channels.length > MOST_CHANNELS;
  $("profit-count").textContent = isCut ? `the best and the worst ${half} of ${count.format(channels.length)} channels` : "";
  $("profit").replaceChildren(
    element("tr", {}, element("th", {}, "channel"), ...Object.keys(PROFIT).map((name) => element("th", { class: "number" }, name))),
    ...(isCut ? [...channels.slice(0, half), ...channels.slice(-half)] : channels).map(channelProfitRow),
    ...(Object.values(unattributed).some(Boolean) ? [profitRow(unattributed, "", "unknown channels")] : []),
    profitRow(total, "total", "total"));
}

$("period").onchange = showProfit;

// each for ever; who serves the page may be away, and comes back

// A list that takes a large node long is followed by a pause of `rest` times as long.
async function again(work, pause, rest = 0) {
  for (;;) {
    const began = performance.now();
    let took = 0;
    try {
      if (!document.hidden) await work();
      took = performance.now() - began;
    } catch (error) {
      state("bad", error instanceof TypeError ? "the node does not answer" : error.message);
    }
    await new Promise((over) => setTimeout(over, Math.max(pause, rest * took)));
  }
}

({ controls, splices: maySplice } = await (await fetch("settings.json")).json());
again(showCluster, EVERY_MS);
again(showNode, EVERY_MS);
again(showChannels, CHANNELS_MS, 5);
again(showWallet, CHANNELS_MS);
again(showStress, CHANNELS_MS);
again(showOffers, CHANNELS_MS);
again(showProfit, PROFIT_MS, 100);
again(showNews, EVERY_MS / 4);
again(listen, EVERY_MS);
