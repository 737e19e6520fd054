// The page of `lnsim up --web`. It polls the command `status`, and its buttons send the commands of `lnsim net`.
// Text from the network is only ever set as text.

import { Graph, sat } from "./graph.js";

const POLL_MS = 1000;
const MAX_EVENTS = 50;
const PAYMENT_GAP_MS = 120;

const byId = (id) => document.getElementById(id);
const dialog = document.querySelector("dialog");
const graph = new Graph(byId("graph"), select);
const rendered = new Map(); // by element id: the data that it shows
let [state, selected, lastEvent, events, isLost] = [null, "hub", 0, [], false];

function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

const button = (text, onclick) => element("button", { type: "button", onclick }, text);
const definitions = (rows) => element("dl", {}, ...rows.flatMap(([term, value]) => [element("dt", {}, term), element("dd", {}, value)]));

async function send(command, fields = {}) {
  const headers = { Authorization: `Bearer ${location.hash.slice(1)}` };
  const response = await fetch("command", { method: "POST", headers, body: JSON.stringify({ command, ...fields }) }).catch(() => {
    throw new Error("The network does not answer; `lnsim up --web` starts it.");
  });
  const answer = await response.json();
  if ("error" in answer) throw new Error(answer.error);
  return answer.result;
}

function notify(text, isBad = false) {
  Object.assign(byId("notice"), { textContent: text, className: isBad ? "bad" : "" });
}

async function run(command, fields) {
  notify("Working…");
  await send(command, fields).then((result) => notify(result.text), (error) => notify(error.message, true));
}

// Dialogs

const text = (name, label, value = "", required = true) => [label, element("input", { name, value, required, autocomplete: "off" })];
const number = (name, label, value, step) => [label, element("input", { name, value, type: "number", min: 1, step, required: true })];
const check = (name, label, checked = false) => [label, element("input", { name, checked, type: "checkbox" })];
const choice = (name, label, values, chosen) => [
  label,
  element("select", { name }, ...values.map((value) => element("option", { selected: value === chosen }, value))),
];
const valueOf = (input) => (input.type === "checkbox" ? input.checked : input.type === "number" ? input.valueAsNumber : input.value.trim());
const asText = (result) => [element("pre", {}, result.text)];

function openDialog(title, fields, action, isWide) {
  const output = element("div", { id: "output", role: "status" }); // a new one, which no earlier command writes to
  byId("output").replaceWith(output);
  byId("title").textContent = title;
  byId("fields").replaceChildren(...fields.map(([label, input]) => element("label", {}, label, input)));
  Object.assign(byId("submit"), { textContent: action, disabled: false });
  dialog.classList.toggle("wide", isWide);
  dialog.showModal();
  return output;
}

// With `show`, the result stays in the dialog. Without fields, the command is sent at once.
function ask(title, command, fields, { fixed = {}, show = null, action = title } = {}) {
  const output = openDialog(title, fields, action, show !== null);
  const submit = async () => {
    const values = Object.fromEntries(fields.filter(([, input]) => input.name).map(([, input]) => [input.name, valueOf(input)]));
    const isShown = () => output.isConnected && dialog.open;
    byId("submit").disabled = true;
    try {
      const result = await send(command, { ...fixed, ...values });
      if (show) output.replaceChildren(...show(result));
      else notify(result.text);
      if (command === "logs") output.scrollTop = output.scrollHeight;
      if (!show && isShown()) dialog.close();
    } catch (error) {
      if (isShown()) output.replaceChildren(element("p", { className: "bad" }, error.message));
      else notify(error.message, true);
    }
    if (output.isConnected) byId("submit").disabled = false;
  };
  dialog.querySelector("form").onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  if (show && !fields.length) submit();
}

const names = () => state.nodes.map((node) => node.name);
const current = () => (names().includes(selected) ? selected : "hub");
const another = () => names().find((name) => name !== current()) ?? "";
const nodeField = (label) => choice("node", label, names(), current());
const amountField = (value) => text("amount", "Amount (sat)", value);
const mineField = () => check("mine", "Mine to confirm", true);

function askForWorkload() {
  const peer = current() === "hub" ? another() : current();
  const examples = {
    Payments: `payments payers=${peer} payees=hub rate_per_s=2`,
    "Fee spike": "fee_spike feerate_per_kw=25000 for_s=60",
    "Force close": `force_close group=${peer}`,
    "Stuck payments": `pause what=${peer} for_s=60`,
    "Hold invoices": `hodl payers=hub payees=${peer} in_flight=3 hold_s=20`,
    Reorg: "reorg depth=3",
    "Peer offline": `peer_offline group=${peer} for_s=30`,
    Breach: `cheat group=${peer}`,
    "Backend crash": "kill what=backend",
    "Data loss": "data_loss restore=static_backup",
  };
  const [example, line] = [choice("", "Example", Object.keys(examples)), text("line", "Workload", examples.Payments)];
  example[1].onchange = () => (line[1].value = examples[example[1].value]);
  ask("Run a fault or workload", "run", [example, line, text("duration", "Duration", "", false)], { action: "Run" });
}

function showConnection({ fields, qr }) {
  return [...(qr ? [element("img", { src: qr, alt: "QR code of lndconnect, or of the node's URI" })] : []), definitions(Object.entries(fields))];
}

function nodeButtons(name, program) {
  return [
    button("Connect", () => ask(`Connect to ${name}`, "connection", [], { fixed: { name }, show: showConnection, action: "Refresh" })),
    button("Command line", () => ask(`Command line of ${name}`, "cli", [text("line", "Command", program)], { fixed: { name }, show: asText, action: "Run" })),
  ];
}

function processRow({ name, is_up: isUp }, label = name) {
  const switches = isUp
    ? [button("Stop", () => run("stop", { name })), button("Kill", () => run("stop", { name, kill: true }))]
    : [button("Start", () => run("start", { name }))];
  const logs = button("Logs", () => ask(`Log of ${name}`, "logs", [], { fixed: { name }, show: asText, action: "Refresh" }));
  const row = element("li", { className: "row" }, element("span", { className: isUp ? "" : "bad" }, isUp ? label : `${label} (down)`), logs, ...switches);
  row.dataset.process = name;
  return row;
}

const TOOLS = {
  "Mine a block": () => run("mine"),
  "Mine…": () => ask("Mine", "mine", [number("blocks", "Blocks", 6, 1)]),
  "Automine…": () => ask("Mine automatically", "automine", [text("every", "Every (or off)", state.chain.mine_every_s ? "off" : "30s")], { action: "Set" }),
  "Feerate…": () =>
    ask("Set the feerate", "feerate", [number("sat_per_vbyte", "Estimate (sat/vB)", 50, "any"), number("min_sat_per_vbyte", "Blocks take (sat/vB)", 1, "any")]),
  "Fund…": () => ask("Fund", "fund", [text("target", "Node or address", current()), amountField("1M"), mineField()]),
  "Add a node…": () =>
    ask("Add a node", "add", [text("name", "Name"), choice("implementation", "Runs", ["ours", "lnd", "cln", "eclair"]), check("lnd_api", "Ours with LND's API")]),
  "Open a channel…": () =>
    ask("Open a channel", "open", [
      nodeField("Funded by"),
      choice("peer", "With", names(), another()),
      amountField("1M"),
      text("push", "Push (sat)", "0"),
      check("private", "Private"),
      mineField(),
    ]),
  "Invoice…": () => ask("Create an invoice", "invoice", [nodeField("Of"), amountField("5k"), text("description", "Description", "", false)], { show: asText }),
  "Pay…": () => ask("Pay", "pay", [nodeField("From"), text("target", "Node or invoice", another()), text("amount", "Amount (sat)", "", false)]),
  "Fault or workload…": askForWorkload,
  "Save a snapshot…": () => ask("Save a snapshot", "save", [text("name", "Name"), check("replace", "Replace")]),
  Chain: () => select("chain"),
};

// The panels

function nodePanel(node, processes) {
  const program = { lnd: "lncli getinfo", cln: "lightning-cli getinfo", eclair: "eclair-cli getinfo" }[node.implementation] ?? "lnnode info";
  const wallet = node.wallet_sat === null ? "unknown" : `${sat(node.wallet_sat * 1000)} sat`;
  return [
    element("h2", {}, node.name),
    definitions([["Alias", node.alias], ["Node id", node.node_id], ["Address", node.address], ["Wallet", wallet]]),
    element("div", { className: "buttons" }, ...nodeButtons(node.name, program)),
    element("ul", {}, ...(processes.length > 1 ? [processRow(node, "all processes")] : []), ...processes.map((process) => processRow(process))),
  ];
}

function channelPanel(channel) {
  const closers = channel.nodes.filter((name) => names().includes(name));
  const close = (title, force) =>
    button(`${title}…`, () => ask(title, "close", [choice("node", "By", closers), mineField()], { fixed: { channel: channel.channel_id, force } }));
  return [
    element("h2", {}, `Channel ${channel.nodes.map((name) => name.slice(0, 16)).join(" - ")}`),
    definitions([
      ["Id", channel.channel_id],
      ["State", channel.state],
      ["Capacity", `${sat(channel.capacity_sat * 1000)} sat`],
      ...channel.nodes.map((name, side) => [name.slice(0, 16), `${sat(channel.balances_msat[side])} sat`]),
      ["HTLCs", String(channel.htlcs)],
    ]),
    element("div", { className: "buttons" }, close("Close", false), close("Force close", true)),
  ];
}

function chainPanel(processes) {
  return [
    element("h2", {}, "Chain and shared processes"),
    element("div", { className: "buttons" }, ...nodeButtons("chain", "bitcoin-cli getblockchaininfo")),
    element("ul", {}, ...processes.map((process) => processRow(process))),
  ];
}

function jobRow(job) {
  const counts = Object.entries(job.counts).map(([name, count]) => `${name}: ${count}`);
  const about = element("span", { className: job.error ? "bad" : "" }, `${job.job}. ${job.text}: ${job.state}`, element("small", {}, job.error || counts.join(", ")));
  return element("li", { className: "row" }, about, ...(job.state === "running" ? [button("Cancel", () => run("cancel", { job: job.job }))] : []));
}

function snapshotRow(name) {
  const confirmed = (action, title) => button(`${action}…`, () => ask(title, action.toLowerCase(), [], { fixed: { name }, action }));
  const buttons = [confirmed("Restore", `Restore ${name}, and lose what has happened since?`), confirmed("Delete", `Delete the snapshot ${name}?`)];
  return element("li", { className: "row" }, element("span", {}, name), ...buttons);
}

function eventRow(event) {
  const time = element("time", {}, new Date(event.time_s * 1000).toLocaleTimeString("en-GB"));
  return element("li", { className: event.kind === "bad" ? "bad" : "" }, time, event.text);
}

// Only when its data has changed, so that a click or a selected text survives a poll.
function fill(id, data, build) {
  const key = JSON.stringify(data);
  if (rendered.get(id) !== key) byId(id).replaceChildren(...build());
  rendered.set(id, key);
}

function render() {
  const { height, mempool, sat_per_vbyte: feerate, mine_every_s: everyS } = state.chain;
  const chain = `Block ${height} · ${mempool} in the mempool · ${feerate ?? "?"} sat/vB${everyS ? ` · a block every ${everyS} s` : ""}`;
  fill("chain", chain, () => [height === null ? "The chain does not answer" : chain]);
  fill("directory", state.directory, () => [state.directory]);
  fill("toolbar", null, () => Object.entries(TOOLS).map(([label, action]) => button(label, action)));
  const node = state.nodes.find(({ name }) => name === selected);
  const channel = state.channels.find(({ channel_id: id }) => id === selected);
  const processes = state.processes.filter((process) => process.node === (node?.name ?? null));
  fill("selection", [node, channel, processes], () => (node ? nodePanel(node, processes) : channel ? channelPanel(channel) : chainPanel(processes)));
  fill("jobs", state.jobs, () => state.jobs.toReversed().map(jobRow));
  fill("snapshots", state.snapshots, () => state.snapshots.map(snapshotRow));
  fill("events", events, () => events.map(eventRow));
  graph.draw(state, selected);
}

function select(id) {
  selected = id;
  render();
}

async function poll() {
  try {
    const isFirst = state === null || isLost;
    if (isFirst) [lastEvent, events] = [0, []]; // a new start counts from 1 again
    state = await send("status", { after: lastEvent });
    if (isLost) notify("");
    isLost = false;
    lastEvent = state.events.at(-1)?.number ?? lastEvent;
    events = [...state.events.filter((event) => event.text).reverse(), ...events].slice(0, MAX_EVENTS);
    render();
    // A payment settles from its last hop backwards.
    const payments = isFirst ? [] : state.events.filter((event) => event.kind === "payment").reverse();
    payments.forEach((payment, index) => graph.showPayment(payment, index * Math.min(PAYMENT_GAP_MS, POLL_MS / payments.length)));
  } catch (error) {
    isLost = true;
    notify(error.message, true);
  }
}

async function pollOn() {
  if (!document.hidden) await poll();
  setTimeout(pollOn, POLL_MS);
}

byId("dismiss").onclick = () => dialog.close();
pollOn();
