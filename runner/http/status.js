"use strict";

// Each refresh builds the content anew from the status, and update applies the differences to the page.

const $ = id => document.getElementById(id);
const known = v => v !== null && v !== undefined;
const query = new URLSearchParams(location.search);
const scoped = query.has("pipeline") || query.has("shard");

let report; // the last answer of the relay
let answeredAt; // by the browser's clock, which may differ from the relay's
let live = true; // the last request was answered
let absent = false; // the relay lacks the selected pipeline, as it does until it has found its tables after a restart

// Formats

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const fine = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const number = v => v >= 10 || v === 0 ? whole.format(v) : fine.format(v);
const optional = (v, format) => known(v) ? format(v) : "–";
const ms = v => v >= 1000 ? fine.format(v / 1000) + " s" : number(v) + " ms";
const pipelines = n => `${whole.format(n)} pipeline${n === 1 ? "" : "s"}`;
const rowCount = n => `${whole.format(n)} row${n === 1 ? "" : "s"}`;
const nameOf = s => [s.pipeline, s.shard && "shard " + s.shard].filter(Boolean).join(", ");
const colorOf = (state, problem) => !problem ? "good" : ["failed", "not ready", "no contact", "no leader", "lagging"].includes(state) ? "bad" : "warn";

function size(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let i = 0;
  for (; n >= 1024 && i < units.length - 1; i++) n /= 1024;
  return number(n) + " " + units[i];
}

function span(s) {
  if (s < 1) return "less than 1 s";
  if (s < 60) return Math.floor(s) + " s";
  if (s < 3600) return Math.floor(s / 60) + " min " + Math.floor(s % 60) + " s";
  if (s < 48 * 3600) return Math.floor(s / 3600) + " h " + Math.floor(s % 3600 / 60) + " min";
  return Math.floor(s / 86400) + " days";
}

// since returns the seconds from a time of the status until the relay answered, by the relay's clock.
const since = time => (Date.parse(report.now) - Date.parse(time)) / 1000;

// clock includes the date unless the time is recent.
function clock(time) {
  const age = since(time) + (Date.now() - answeredAt) / 1000;
  return age < 12 * 3600 ? new Date(time).toLocaleTimeString() : new Date(time).toLocaleString();
}

function ago(time) {
  if (!(Date.parse(time) > 0)) return "never";
  return live ? span(since(time)) + " ago" : "at " + clock(time);
}

// Changing the page

// el creates an element. A string becomes a text node, so data from rows is never parsed as HTML.
function el(name, attributes, ...children) {
  const e = ["svg", "path"].includes(name) ? document.createElementNS($("blank").namespaceURI, name) : document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) e.setAttribute(attribute, value);
  e.append(...children.filter(Boolean));
  return e;
}

// update gives parent these children. It reuses each node that has the same name and data-key, so that
// the selection and the keyboard focus survive.
function update(parent, ...children) {
  const unused = [...parent.childNodes];
  const nodes = children.filter(Boolean).map(child => {
    const next = child instanceof Node ? child : new Text(child);
    const i = unused.findIndex(old => old.nodeName === next.nodeName && old.dataset?.key === next.dataset?.key);
    return i < 0 ? next : patch(unused.splice(i, 1)[0], next);
  });
  unused.forEach(node => node.remove());

  nodes.forEach((node, i) => {
    while (parent.childNodes[i] !== node) {
      if (isInUse(node)) parent.append(parent.childNodes[i]); // moving the node itself would end its use
      else parent.insertBefore(node, parent.childNodes[i] ?? null);
    }
  });
}

const isInUse = node => node.isConnected && (node.contains(document.activeElement) || getSelection().containsNode(node, true));

// patch makes old equal to next, and returns old.
function patch(old, next) {
  if (old.isEqualNode(next)) return old;
  if (old instanceof Text) return patchText(old, next.data);

  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of old.getAttributeNames()) {
    if (!next.hasAttribute(name)) old.removeAttribute(name);
  }
  update(old, ...next.childNodes);
  return old;
}

// patchText keeps the common start and end, so that a selection survives next to a changing number.
function patchText(node, text) {
  const shorter = Math.min(node.length, text.length);
  let start = 0;
  let end = 0;
  while (start < shorter && node.data[start] === text[start]) start++;
  while (start + end < shorter && node.data.at(-1 - end) === text.at(-1 - end)) end++;
  node.replaceData(start, node.length - start - end, text.slice(start, text.length - end));
  return node;
}

// Messages

const shownSQL = /\n {4}(\S.*;)(?:\n|$)/; // see postgres.ShowSQL
const startTime = /(?<=since )\d{4}-\d\d-\d\dT[\d:]{8}Z/g;
const shellCommand = /^((?:walrelay(?! needs )|kafka-\S+\.sh|ps|export) .*?)(?: {2}# (.*))?$/;

const prose = text => text?.trim() && el("div", { class: "prose" }, text.trim().replace(startTime, clock));
const code = text => el("div", { "data-key": text }, el("code", {}, text));

// message puts the SQL of a text into code boxes.
const message = text => text.split(shownSQL).map((part, i) => i % 2 ? code(part) : prose(part));

// advice shows the field command, which is a shell command with an optional comment, or else a message.
function advice(text) {
  const [, command, comment] = text.match(shellCommand) || [];
  if (command) return [code(command), comment && el("div", { class: "sub" }, `(${comment})`)];
  return message(text.search(shownSQL) === 0 ? text : "→ " + text);
}

function note(text, command, kind = "") {
  return el("div", { class: "note " + kind, "data-key": command?.replace(/\d+/g, "") || kind }, ...message(text), ...(command ? advice(command) : []));
}

function describeError(e) {
  const when = live ? `at ${clock(e.at)} (${ago(e.at)})` : ago(e.at);
  const over = live ? ", now over" : ", over by the last answer";
  return `Error ${when}${e.server ? ", from " + e.server : ""}${e.over ? over : ""}: ${e.text}`;
}

// notes returns the problems of a pipeline, except for those that the overview shows above its table.
function notes(s) {
  const own = text => !s.shared?.includes(text);
  const all = (s.to_do || []).filter(t => own(t.text)).map(t => note(t.text, t.command));
  if (!s.ready && own(s.reason)) all.unshift(note(s.reason, "", "bad"));
  if (s.problem && !all.length && !s.shared && s.state !== "recent error") return [note(s.problem)];

  const error = s.last_error;
  if (s.ready && error && since(error.at) <= 60) all.push(note(describeError(error), "", error.over ? "over" : ""));
  return all;
}

// The overview

const columns = ["Events/s", "Pending", "Oldest", "Dead letters", "Retained WAL"];

function pipelineRow(p) {
  const standby = p.phase === "standby";
  const link = el("a", { href: "?" + new URLSearchParams({ pipeline: p.pipeline || "", shard: parseInt(p.shard) || "" }) }, nameOf(p));
  const summarized = p.state === "topic paused" && !report.summary.names; // the note above the table has the command
  const detail = p.problem && !summarized ? notes(p) : [];
  if (!detail.length) detail.push(el("div", { class: "soft" }, `${p.database} · ${p.table}`));
  const outdated = (standby || !p.ready || p.outdated) && since(p.counted_at) >= 10; // a standby seldom checks a pooled table
  if (p.counted_at && outdated) detail.push(el("div", { class: "soft" }, "checked " + ago(p.counted_at)));

  const figures = [
    optional(standby ? null : p.events_per_second, number), // a standby does not know the leader's rate
    optional(p.pending, whole.format),
    p.pending || p.oldest_seconds ? span(p.oldest_seconds) : "–",
    p.counted_at ? whole.format((p.set_aside || []).reduce((n, a) => n + a.rows, 0)) : "–",
    p.wal_status ? size(p.slot_retained_bytes) : "–",
  ];
  return el("tr", { "data-key": nameOf(p) },
    el("td", {}, link),
    el("td", { class: colorOf(p.state, p.problem) }, (live ? "" : "was: ") + p.state),
    el("td", {}, ...detail),
    ...figures.map((text, i) => el("td", { class: "n", "data-label": columns[i] }, text)));
}

function listedText(s) {
  const { total, matching } = s.summary;
  if (!total) return "No table matches OUTBOX_TABLES yet.";
  if (!matching) return "No pipeline matches the filter.";
  return `Showing ${whole.format(s.pipelines.length)} of ${pipelines(matching)}${matching < total ? " that the filter selects" : ""}, problems first.`;
}

function showOverview(s) {
  const sum = s.summary;
  showHeader(pipelines(sum.total), sum.problems ? `${whole.format(sum.problems)} with a problem` : "no problems", colorOf(sum.states[0]?.state, sum.problems));

  // Each name of RELAY_PIPELINES needs a command of its own, which its row shows.
  const pausedTopics = Object.entries(sum.paused_topics || {}).map(([topic, n]) =>
    note(`Topic ${topic} is paused in ${pipelines(n)}`, sum.names ? "" : "walrelay resume --topic " + topic));
  const shared = (sum.shared || []).map(c =>
    note(`In ${pipelines(c.count)}${c.example ? ", such as " + c.example : ""}: ${c.text}`, c.command, c.command ? "" : "bad"));
  update($("notes"), ...shared, ...pausedTopics);
  update($("states"), ...sum.states.map(c =>
    el("button", { "data-key": c.state, value: c.state, class: colorOf(c.state, c.problem), "aria-pressed": $("filter").value === c.state },
      `${live ? "" : "was: "}${whole.format(c.count)} ${c.state}`)));

  const head = el("tr", {}, ...["Pipeline", "State", "Problem or table"].map(h => el("th", {}, h)), ...columns.map(h => el("th", { class: "n" }, h)));
  update($("pipelines"), s.pipelines.length && head, ...s.pipelines.map(pipelineRow));
  $("more").hidden = s.pipelines.length === sum.matching;
  update($("listed"), listedText(s));
  update($("polled"), ...Object.entries(sum.polled || {}).map(([reason, n]) => el("div", { "data-key": reason }, `Polled because ${reason}: ${pipelines(n)}`)));
}

// One pipeline

const steps = 180; // of the history

// plot draws the history and the current value, and leaves a gap for unknown values.
function plot(history, current, format) {
  const values = [...(history || []), current];
  const sorted = values.filter(known).sort((a, b) => a - b);
  const highest = sorted.at(-1) || 0;
  const usual = sorted[Math.floor(sorted.length * .9)] || highest;
  const top = Math.max(1e-9, Math.min(highest, 4 * usual)); // clips outliers
  const x = i => (100 * (steps + 1 - values.length + i) / steps).toFixed(2);
  const y = v => (29 - 27 * Math.min(1, v / top)).toFixed(2);

  let line = "";
  let area = "";
  values.forEach((v, i) => {
    if (!known(v)) return;
    const first = !known(values[i - 1]);
    line += `${first ? "M" : "L"}${x(i)} ${y(v)}`;
    area += `${first ? `M${x(i)} 29` : ""}L${x(i)} ${y(v)}${known(values[i + 1]) ? "" : "V29Z"}`;
  });

  const paths = Object.entries({ base: "M0 29H100", area, line }).map(([kind, d]) => el("path", { class: kind, d }));
  const scale = ["15 min", sorted.length ? "max " + format(highest) : "no data", live ? "now" : clock(report.now)];
  return [
    el("svg", { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": true }, ...paths),
    el("div", { class: "scale" }, ...scale.map(text => el("span", {}, text))),
  ];
}

function tile({ title, value, format, missing = "unknown", sub, history, bad, pooled }) {
  return el("div", { class: "tile" },
    el("h2", {}, title),
    el("div", { class: bad ? "big bad" : "big" }, known(value) ? format(value) : missing),
    el("div", { class: "sub" }, sub),
    ...(pooled ? [] : plot(history, value, format))); // a pooled table has no history
}

function tiles(s) {
  const slotKnown = Boolean(s.wal_status) && (known(s.counted_at) || s.phase === "streaming");
  const missing = known(s.slot) || !known(s.counted_at) ? "unknown" : "no slot";
  const diskAtRisk = ["lost", "unreserved"].includes(s.wal_status) || (s.to_do || []).some(t => t.text.includes("disk is at risk"));
  // An idle relay checks every 15 s, and one with slow queries less often.
  const beforeOutage = since(s.counted_at) > since(s.down_since);
  const outdated = (s.outdated || beforeOutage || since(s.counted_at) > 20) && (live ? "checked " + ago(s.counted_at) : "as of " + clock(s.counted_at));
  const oldest = (s.pending || s.oldest_seconds) && "oldest: " + span(s.oldest_seconds);

  return [
    {
      title: "Events per second", value: s.events_per_second, format: number, missing: "–", history: s.history.events_per_second,
      sub: whole.format(s.published) + " published since startup",
    },
    {
      title: "Pending rows", value: s.pending, format: whole.format, history: s.history.pending, bad: s.oldest_seconds > 60,
      sub: [oldest, outdated].filter(Boolean).join(", "),
    },
    {
      title: "Slot lag", value: slotKnown && s.confirmed_flush_lsn !== "0/0" ? s.slot_lag_bytes : null, format: size, missing,
      history: s.history.slot_lag_bytes, bad: s.slot_lag_seconds > 60,
      sub: slotKnown && (outdated || (s.slot_lag_seconds >= 1 ? "lagging for " + span(s.slot_lag_seconds) : "confirmed " + s.confirmed_flush_lsn)),
    },
    {
      title: "Retained WAL", value: slotKnown ? s.slot_retained_bytes : null, format: size, missing, history: s.history.slot_retained_bytes, bad: diskAtRisk,
      sub: slotKnown && (diskAtRisk && s.wal_status !== "lost" ? "disk at risk" : outdated || limitText(s)),
    },
  ].map(figure => tile({ ...figure, pooled: s.pooled }));
}

function limitText(s) {
  const headroom = s.slot_bytes_until_drop ?? s.safe_wal_size;
  const walStatus = s.wal_status === "reserved" ? "" : s.wal_status + ", "; // "reserved" is PostgreSQL's word for the normal state
  return walStatus + (headroom < 0 ? "no limit" : `${size(headroom)} below the limit`);
}

// showFigures fills a table whose rows are a name and numbers.
function showFigures(table, head, rows, none) {
  const row = (cell, cells) => el("tr", { "data-key": cells[0] }, ...cells.map((text, i) => el(cell, { class: i ? "n" : "" }, text)));
  if (rows.length) update(table, el("thead", {}, row("th", head)), ...rows.map(cells => row("td", cells)));
  else update(table, row("td", [none]));
}

// showFacts fills a table whose rows are a name and its content.
function showFacts(table, rows) {
  update(table, ...rows.filter(Boolean).map(([name, ...content]) => el("tr", { "data-key": name }, el("th", {}, name), el("td", {}, ...content))));
}

function modeText(s) {
  const standby = s.phase === "standby"; // it does not know the leader's mode
  const why = standby ? s.led !== false && "another relay is the leader" : s.mode_because;
  const mode = s.mode && s.mode !== s.phase && !standby ? (s.mode === "wal" ? "write-ahead log" : s.mode) + ", " : "";
  if (!live || s.silent) return `Last known state: ${mode}${s.phase}`;
  if (!s.phase) return "";
  return `${mode}${s.phase} for ${span(since(s.down_since || s.since))}${why ? " · " + why : ""}`;
}

function showPipeline(s) {
  const unrecorded = s.pooled && "not recorded for pooled tables";
  const topics = s.topics || [];
  const settings = [...(s.settings || [])].sort((a, b) => Boolean(a.default) - Boolean(b.default));
  const reasonOf = group => ({ behind: "blocked by an earlier row", paused: "topic paused" })[group.reason] || "cannot be published: " + group.code;

  const target = `${nameOf(s) ? nameOf(s) + ": " : ""}${s.database} · ${s.table}`;
  showHeader(target, s.problem || s.phase === "standby" ? s.state : "ready", colorOf(s.state, s.problem));
  update($("mode"), modeText(s));
  update($("notes"), ...notes(s));
  update($("tiles"), ...tiles(s));

  showFigures($("latency"), ["", "p50", "p95", "p99"], (s.latency || []).map(l => [l.stage, ms(l.p50_ms), ms(l.p95_ms), ms(l.p99_ms)]),
    unrecorded || "no events in the last minute");
  showFigures($("dead-letters"), ["", "count", "since"], (s.set_aside || []).map(group => [reasonOf(group), rowCount(group.rows), ago(group.since)]),
    known(s.counted_at) ? "none" : "unknown");

  showFacts($("facts"), [
    ["Database", `${s.database} on ${(s.database_servers || [s.database_server]).join(", ")}`],
    ["Table", s.table],
    ["Topics", topics.join(", ") + (s.topics_known > topics.length ? `, … (${s.topics_known})` : "") || unrecorded || "none yet"],
    ["In flight", `${whole.format(s.in_flight)} awaiting Kafka's acknowledgement, ${whole.format(s.unsettled)} to be marked or deleted`],
    s.polling_interval &&
      ["Polling", `every ${s.polling_interval}${s.woken_by_notify ? ", and on NOTIFY" : ""}${s.woken_by_wal ? ", and when the WAL shows an insert" : ""}`],
    ["PostgreSQL", "last contact " + ago(s.last_contact)],
    ["Last error", ...message(s.last_error ? describeError(s.last_error) : "none")],
  ]);
  showFacts($("settings"), settings.map(v => [v.name, v.value + (v.default ? " (default)" : "")]));
  update($("level"), `Level: ${s.log_level || "fixed"}. More verbose: `, el("code", {}, `kill -USR1 ${s.pid}`),
    " Less verbose: ", el("code", {}, `kill -USR2 ${s.pid}`), " Or: ", el("code", {}, "walrelay log-level debug"));
}

// Both views

// showHeader sets the state, which is a live region, and the title of the tab.
function showHeader(target, state, color) {
  if (!live) {
    state = absent ? "not found" : "unreachable";
    color = "bad";
  }

  update($("target"), target);
  update($("state"), state);
  $("state").className = color;
  const title = [color !== "good" && state, target, "walrelay"].filter(Boolean).join(" · ");
  if (document.title !== title) document.title = title;
}

function show() {
  document.body.classList.toggle("stale", !live);
  $("banner").hidden = live;
  $("all").hidden = !scoped;
  const failure = absent ? "The relay has no such pipeline, or has not found it yet." : "The relay is not responding.";
  if (!report) {
    update($("banner"), absent ? failure : failure + " It has not answered since this page was loaded.");
    return showHeader("");
  }

  const silence = span((Date.now() - answeredAt) / 1000);
  update($("banner"), !live && `${failure} This page shows its last answer, of ${clock(report.now)} (${silence} ago).`);
  update($("age"), `version ${report.version} · as of ${clock(report.now)}`);

  const overview = Boolean(report.pipelines);
  document.body.classList.toggle("wide", overview);
  $("overview").hidden = !overview;
  $("detail").hidden = overview;
  $("mode").hidden = overview;
  (overview ? showOverview : showPipeline)(report);
}

// Refreshing

const pageSize = 100;
let limit = pageSize;
let timer;
let latest = 0;

// load returns the status, or null unless the relay itself has answered. A gateway can answer in its place, also with JSON.
async function load() {
  absent = false;
  try {
    const response = await fetch("status.json?" + new URLSearchParams([...query, ["limit", limit]]), { cache: "no-store", signal: AbortSignal.timeout(3000) });
    const body = await response.text();
    absent = body.trim() === "no such pipeline";

    const s = JSON.parse(body);
    return response.ok && s.now && s.pid ? s : null;
  } catch {
    return null;
  }
}

async function refresh(request) {
  const answer = await load();
  if (request !== latest) return;
  schedule(document.hidden ? 15000 : 2000); // a hidden tab still shows its title

  live = Boolean(answer);
  if (live) {
    report = answer;
    answeredAt = Date.now();
  }
  show();
}

// schedule replaces the pending refresh, and discards the response of one in progress.
function schedule(delay) {
  clearTimeout(timer);
  timer = setTimeout(refresh, delay, ++latest);
}

function setFilter(text) {
  $("filter").value = text;
  if (text) query.set("filter", text);
  else query.delete("filter");
  $("json").search = query;
  history.replaceState(null, "", location.pathname + $("json").search);
  limit = pageSize;
}

$("filter").oninput = e => { setFilter(e.target.value); schedule(200); };
$("states").onclick = e => { setFilter($("filter").value === e.target.value ? "" : e.target.value); schedule(0); };
$("more").onclick = () => { limit *= 2; schedule(0); };
document.onvisibilitychange = () => document.hidden || schedule(0);
query.delete("limit");
setFilter(query.get("filter") || "");
schedule(0);
