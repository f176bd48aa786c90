// The list of hosts, unhealthy ones first, and the detail view of one host.
import type { HostPage, HostRow, HostsPage } from "#agent/api/operator/page-views.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { agoText, bytesText, timeText } from "#registry/dashboard/page/ui/format.ts";
import {
  backLink,
  badge,
  dataUrl,
  facts,
  hostLink,
  knownNames,
  links,
  listOrDetail,
  namedResourceLink,
  remarks,
  twoLines,
  when,
  withCode,
} from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import type { Source, ViewKind } from "#registry/dashboard/page/ui/view.ts";
import { certificateTable, expiryBadge } from "./certificates.ts";

const EVERY_MS = 15_000;
const UNKNOWN = "unknown";
const RANK = { failing: 0, degraded: 1, idle: 2, ok: 3 } as const;

export const HOSTS: ViewKind = {
  path: "hosts",
  title: "Hosts",
  about:
    "Hosts with a problem come first. Redirect, load and certificates are as each agent reports them.",
  open: (closed) => listOrDetail("name", hostList(), hostDetail(), closed),
  find: async () =>
    (await knownNames()).hosts.map(({ name, addresses }) => ({
      name,
      kind: "host",
      also: addresses.join(" "),
      href: hostLink(name).hash,
    })),
};

function stateText({ session, health }: HostRow): string {
  if (session === "elsewhere") return "at another server";
  if (session !== "connected") return "not connected";
  return { ok: "well", idle: "no report", degraded: "degraded", failing: "failing" }[health];
}

function redirectText({ report }: HostRow): string {
  if (report === undefined) return UNKNOWN;
  const { backend, mode, isApplied } = report.redirect;
  if (backend === "none") return "off";
  return isApplied ? `${mode}, ${backend}` : "not applied";
}

const configText = ({ configVersion }: HostRow, newest: number): string =>
  configVersion !== undefined && configVersion < newest
    ? `${configVersion} of ${newest}`
    : String(configVersion ?? UNKNOWN);

const callsOf = ({ calls }: HostRow): number => (calls ? calls.inbound + calls.outbound : -1);
const rate = (calls: number): string => `${calls.toFixed(calls >= 100 || calls === 0 ? 0 : 1)}/s`;
const loadText = ({ report }: HostRow): string =>
  report ? `${report.loadAverage.toFixed(2)} / ${report.cores}` : UNKNOWN;
const labelsOf = ({ labels }: HostRow): string[] =>
  Object.entries(labels).map((pair) => pair.join("="));
const word = (text: string): HTMLElement => h("span", { class: "word" }, text);

function certificateCell({ certificate }: HostRow, nowMs: number): Child {
  if (certificate === undefined) return word(UNKNOWN);
  return twoLines(
    when(certificate.notAfterMs, nowMs),
    certificate.state === "valid" ? undefined : expiryBadge(certificate),
  );
}

function hostList(): Source<HostsPage> {
  let page: HostsPage = { nowMs: 0, version: 0, hosts: [], taskErrors: [], missing: [] };
  const table = new Table<HostRow>({
    caption: "Hosts",
    columns: [
      {
        title: "Host",
        cell: (one) => twoLines(hostLink(one.name), one.addresses[0]),
        sortBy: (one) => one.name,
      },
      {
        title: "State",
        cell: (one) =>
          twoLines(badge(stateText(one), one.health), ...withCode(one.problems[0] ?? "")),
        sortBy: (one) => RANK[one.health],
      },
      {
        title: "Agent",
        cell: (one) => one.agentVersion ?? word(UNKNOWN),
        sortBy: (one) => one.agentVersion ?? "",
      },
      {
        title: "Config",
        cell: (one) => word(configText(one, page.version)),
        sortBy: (one) => one.configVersion ?? -1,
      },
      {
        title: "Certificate expires",
        cell: (one) => certificateCell(one, page.nowMs),
        sortBy: (one) => one.certificate?.notAfterMs ?? Number.MAX_VALUE,
      },
      { title: "Redirect", cell: (one) => word(redirectText(one)), sortBy: redirectText },
      {
        title: "Calls",
        cell: (one) => (one.calls ? rate(callsOf(one)) : UNKNOWN),
        sortBy: callsOf,
        isNumeric: true,
      },
      {
        title: "Connections",
        cell: (one) => String(one.report?.openConnections ?? UNKNOWN),
        sortBy: (one) => one.report?.openConnections ?? -1,
        isNumeric: true,
      },
      {
        title: "Load / cores",
        cell: loadText,
        sortBy: ({ report }) => (report ? report.loadAverage / Math.max(1, report.cores) : -1),
        isNumeric: true,
      },
    ],
    keyOf: ({ name }) => name,
    textOf: (one) =>
      [
        one.name,
        one.addresses,
        labelsOf(one),
        one.workloads,
        one.agentVersion,
        stateText(one),
        redirectText(one),
        one.problems,
      ]
        .flat()
        .join(" "),
    healthOf: ({ health }) => health,
    empty: "No host has joined yet. The command meshctl host token create invites one.",
  });
  const summary = h("div", { class: "choices" });
  return {
    url: () => dataUrl("hosts"),
    everyMs: EVERY_MS,
    show(data) {
      page = data;
      const hosts = data.hosts.toSorted((a, b) => RANK[a.health] - RANK[b.health]);
      const states = [...Map.groupBy(hosts, stateText)];
      summary.replaceChildren(
        ...states.map(([text, all]) => badge(`${all.length} ${text}`, all[0]?.health ?? "")),
      );
      return [
        summary,
        remarks(data.taskErrors, "failing"),
        remarks(data.missing, "degraded"),
        table.show(hosts),
      ];
    },
  };
}

function sessionText({ session, sinceMs = 0 }: HostRow, nowMs: number): string {
  return {
    connected: `connected ${agoText(sinceMs, nowMs)}`,
    disconnected: `last seen ${agoText(sinceMs, nowMs)}`,
    unseen: "not seen since this server started",
    elsewhere: "at another config server, which did not report it",
  }[session];
}

function hostDetail(): Source<HostPage> {
  let nowMs = 0;
  const table = certificateTable(() => nowMs, false);
  return {
    url: (params) => dataUrl("host", { name: params.get("name") }),
    everyMs: EVERY_MS,
    controls: backLink("hosts", "All hosts"),
    show(page) {
      nowMs = page.nowMs;
      const { host } = page;
      const { report, calls } = host;
      return [
        h("h2", { class: "titled" }, host.name, badge(stateText(host), host.health)),
        remarks(host.problems, host.health),
        remarks([host.noReport && `No report: ${host.noReport}`, ...page.missing]),
        facts({
          Session: sessionText(host, nowMs),
          "Agent version": host.agentVersion ?? UNKNOWN,
          "Agent started": report && agoText(0, report.uptimeSeconds * 1_000),
          "Config version": configText(host, page.version),
          Redirect: redirectText(host),
          Calls: calls && `${rate(calls.inbound)} inbound, ${rate(calls.outbound)} outbound`,
          "Open connections": report && String(report.openConnections),
          "Load / cores": loadText(host),
          "Agent's memory": report && bytesText(report.residentBytes),
          "Data threads": report && String(report.threads),
        }),
        h("h2", {}, "Membership"),
        facts({
          Addresses: links(host.addresses, (one) => one),
          Joined: timeText(page.joinedAtMs),
          Group: page.group,
          Labels: links(labelsOf(host), (one) => one),
          Workloads: links(host.workloads, (one) => namedResourceLink("Workload", one)) ?? "none",
          "Service accounts": links(page.serviceAccounts, (one) => one) ?? "none",
        }),
        h("h2", {}, "Certificates"),
        table.show(page.certificates),
      ];
    },
  };
}
