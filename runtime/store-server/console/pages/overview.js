// The members, the diagnostics of `ios doctor`, and the load of the last minutes.

import { get } from "../api.js";
import { visible } from "../bytes.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { age, count, dateAndTime, duration, latency, now, plural, rate, sentence, size } from "../format.js";
import {
  ago,
  badge,
  card,
  command,
  forbidden,
  heading,
  href,
  loaded,
  meter,
  muted,
  notice,
  prose,
  table,
} from "../widgets.js";

/** As for the condition `certificate-expiring`. */
const EXPIRY_WARNING_MS = 30 * 86_400_000;

function toneOf({ role, silence }) {
  if (silence) return silence === "other version" ? "warn" : "bad";
  return { leader: "info", follower: "good" }[role] ?? "warn";
}

/** Plain names for the states whose names in the API are protocol terms. */
const STATE_LABELS = { "no link": "unreachable", "pre-candidate": "electing" };

function stateLabel({ role, silence }) {
  const state = role ?? silence;
  return STATE_LABELS[state] ?? state;
}

/** The members on a ring. A link is drawn if at least one of its ends has reported. */
function picture(members) {
  const radius = Math.min(25, 150 / members.length);
  const angles = members.map((_, position) => (2 * Math.PI * position) / members.length);
  const lowest = Math.max(...angles.map((angle) => -Math.cos(angle)));
  const x = (at) => 88 * Math.sin(angles[at]);
  const y = (at) => 72 * ((1 - lowest) / 2 - Math.cos(angles[at]));
  const link = (i, j) => {
    const a = members[i];
    const b = members[j];
    const isUp = a.links?.includes(b.name) || b.links?.includes(a.name);
    const tone = isUp ? [a.role, b.role].includes("leader") && "info" : "bad";
    return (a.links || b.links) && h("line", { class: tone, x1: x(i), y1: y(i), x2: x(j), y2: y(j) });
  };
  const node = (member, at) =>
    h(
      "g",
      { class: toneOf(member), transform: `translate(${x(at)} ${y(at)})` },
      member.role === "leader" && h("circle.halo", { r: radius + 6 }),
      h("circle", { r: radius }),
      h("text", member.name),
      h(
        "text.caption",
        { y: (radius + 16) * (y(at) < 0 ? -1 : 1) },
        member.role === "follower" ? `lag ${count(member.lag)}` : stateLabel(member),
      ),
    );
  const links = members.map((_, i) => members.slice(0, i).map((_, j) => link(i, j)));
  const frame = { viewBox: "-140 -122 280 244", role: "img", "aria-label": "The members and their links" };
  return h("svg.topology", frame, links, members.map(node));
}

function lastScrub({ scrub }) {
  if (!scrub?.passes) return muted(scrub ? "not yet" : "off");
  return [ago(now() - scrub.age_ms), scrub.found > 0 && [" ", badge(`${count(scrub.found)} corrupted`, "warn")]];
}

/** The certificates that the members use or have seen, sorted by expiry. */
function certificates(members) {
  const all = members.flatMap((member) => member.certificates ?? []);
  const rows = [
    ...new Map(all.map((certificate) => [`${certificate.name} ${certificate.end_ms}`, certificate])).values(),
  ];
  rows.sort((a, b) => a.end_ms - b.end_ms);
  const left = ({ start_ms, end_ms }) => {
    const tone = end_ms - now() < Math.min(EXPIRY_WARNING_MS, (end_ms - start_ms) / 5) ? "warn" : "good";
    return end_ms < now() ? badge("expired", "bad") : badge(duration(end_ms - now()), tone);
  };
  const list = table(rows, [
    ["Name", (certificate) => sentence(visible(certificate.name))],
    ["Expires", (certificate) => dateAndTime(certificate.end_ms), "number optional"],
    ["Time left", left, "number"],
  ]);
  return rows.length > 0 && card("Certificates", h("code", "ios tls list"), list);
}

function memberRole({ member_role }) {
  return member_role !== "voter" && [" ", muted(member_role)];
}

function memberTable(members) {
  const known = (draw) => (member) => (member.silence ? muted("–") : draw(member));
  return table(members, [
    ["Member", (member) => h("span.client", h("b", member.name), " ", muted(member.address))],
    ...(members.some((member) => member.zone) ? [["Zone", (member) => member.zone ?? muted("–")]] : []),
    ["Role", (member) => [badge(stateLabel(member), toneOf(member)), memberRole(member)]],
    ["Lag", known((member) => count(member.lag)), "number"],
    ["Clients", known((member) => count(member.connections)), "number optional"],
    ["Sync p99", known((member) => latency(member.sync_p99_us)), "number optional"],
    ["Disk free", known((member) => size(member.disk.limit - member.disk.used)), "number optional"],
    ["Last scrub", known(lastScrub), "number optional"],
    ["Uptime", known((member) => duration(member.uptime_ms)), "number optional"],
  ]);
}

const targetName = (node) => (node === null ? "Cluster" : `n${node}`);

/** A hint with each of its sentences on a line of its own, followed by its commands. */
function hint(text, commands) {
  const steps = sentence(text).split(/\. (?=[A-Z])/);
  const ending = (position) => (position === steps.length - 1 && commands.length > 0 ? ":" : ".");
  return [steps.map((step, position) => h("p", prose(step + ending(position)))), commands.map(command)];
}

/**
 * The steps that can lose data. They stay folded until the operator opens them, and a recovery of the cluster is last.
 */
function lastResorts(diagnostics, fold) {
  const ofMembers = diagnostics.filter(({ node }) => node !== null);
  const ofCluster = diagnostics.filter(({ node }) => node === null);
  const steps = [...ofMembers, ...ofCluster].flatMap(({ node, last_resorts }) =>
    last_resorts.map(({ text, commands }) => notice("warn", targetName(node), hint(text, commands))),
  );
  if (!steps.length) return null;
  const title = "Last resort, only if the steps above cannot help. This can lose data.";
  return h("details.last-resorts", { open: fold.isOpen }, h("summary", { onclick: fold.toggle }, title), steps);
}

function diagnosticNotice({ node, now, what: description, next_step, commands }) {
  // "n0: it is behind" becomes "n0 is behind".
  const named = `${targetName(node)}: ${description}`.replace(/^(n\d+): it /, "$1 ");
  const title = node === null && !/^its? /.test(description) ? sentence(description) : named;
  return notice(now ? "bad" : "warn", prose(title), hint(next_step, commands));
}

// The state of the cluster in a few words. An outage is named, because it matters more than the number of problems.
function headline(members, diagnostics) {
  if (!diagnostics.length) return "Healthy";
  const isLeaderless = diagnostics.some(({ name, node }) => name === "no-leader" && node === null);
  if (!isLeaderless) return plural(diagnostics.length, "problem");
  // If most voters respond, the cause may be an election that is still in progress. Otherwise this member cannot tell
  // whether the others are down, or have a quorum without it.
  const voters = members.filter((member) => member.member_role !== "reader");
  const responding = voters.filter((member) => !member.silence);
  return responding.length * 2 > voters.length ? "No leader" : "No quorum in reach";
}

function figures({ members, findings: diagnostics, timeline, keys, leases, state, history, backup_time_ms }) {
  const figure = (label, target, value, ...detail) =>
    h("a.card.figure", { href: target }, h("span", label), h("strong", value), h("small", detail));
  const { reads, writes } = timeline.at(-1);
  const tone = diagnostics.some((diagnostic) => diagnostic.now) ? "bad" : diagnostics.length ? "warn" : "good";
  const health = [h("i.dot", { class: tone }), headline(members, diagnostics)];
  const responding = members.filter((member) => !member.silence).length;
  const requests = `${rate(reads.per_second + writes.per_second)}/s`;
  const quota = [meter(state.used, state.limit), `of ${size(state.limit)}`];
  return h(
    "div.figures",
    figure("Cluster", href("events"), health, `${responding} of ${plural(members.length, "member")} up`),
    figure("Requests", href("clients"), requests, `${rate(writes.per_second)}/s are writes`),
    figure("Keys", href("keys"), count(keys), plural(leases, "lease")),
    figure("Data", href("keys", { order: "size" }), size(state.used), quota),
    figure("History", href("keys", { order: "history" }), size(history.used), "of earlier revisions"),
    backup_time_ms
      ? figure("Backup", false, `${age(backup_time_ms)} old`, dateAndTime(backup_time_ms).slice(0, -3))
      : figure("Backup", false, "None", "use ios backup"),
  );
}

function charts({ members, timeline }, cursor) {
  const byKind = (field) => ["writes", "reads"].map((kind) => [sentence(kind), (point) => point[kind][field]]);
  const byMember = members.map(({ name }) => [name, (point) => point.resident_bytes[name] || null]);
  return h(
    "div.charts",
    card("Requests", muted("per second"), chart(timeline, byKind("per_second"), rate, cursor)),
    card("Latency", muted("mean"), chart(timeline, byKind("mean_us"), latency, cursor)),
    card("Memory", muted("resident"), chart(timeline, byMember, size, cursor)),
  );
}

export function overview(view) {
  const cluster = view.poll("overview", () => get("overview"));
  const cursor = {
    move(time) {
      cursor.time = time;
      view.redraw();
    },
  };
  // Each refresh redraws the page, so the browser cannot keep this state itself.
  const fold = {
    isOpen: false,
    toggle(event) {
      event.preventDefault();
      fold.isOpen = !fold.isOpen;
      view.redraw();
    },
  };
  const draw = (state) => {
    const { members, findings: diagnostics, notes, revision } = state;
    const versions = [...new Set(members.flatMap((member) => member.version ?? []))].join(", ");
    const facts = muted(`version ${versions} · revision ${revision}`);
    const effect = notes.length > 0 && notice("info", prose(notes.map((note) => `${sentence(note)}.`).join(" ")));
    const steps = h("div.findings", effect, diagnostics.map(diagnosticNotice), lastResorts(diagnostics, fold));
    const problems = diagnostics.length > 0 && card("Problems and next steps", h("code", "ios doctor"), steps);
    // In an outage, the next steps must be visible without scrolling.
    const isUrgent = diagnostics.some((diagnostic) => diagnostic.now);
    return [
      figures(state),
      isUrgent && problems,
      card("Members", facts, h("div.members", picture(members), memberTable(members))),
      !isUrgent && problems,
      charts(state, cursor),
      certificates(members),
    ];
  };
  const denied = () =>
    forbidden("The overview needs the role `ios:monitor`.", h("a.button", { href: href("keys") }, "Go to your keys"));
  return () => [heading("Overview", "The health and activity of the cluster"), loaded(cluster, draw, denied)];
}
