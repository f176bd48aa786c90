// Lists all certificates known to this server, by expiry. It parses its own and the gateways'
// certificates. It trusts an agent's report only for the identities in that host's grant.
import type { CertificateRow, CertificatesPage, Expiry } from "#agent/api/operator/page-views.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { overdueLeftMs } from "#agent/contracts/certificates/expiry.ts";
import { isGranted } from "#registry/ca/issuer.ts";
import { gatewayWarningMs } from "#registry/credentials/renewal.ts";
import type { CredentialRoutesDeps } from "#registry/credentials/routes.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import type { AgentReports, Reported } from "./agent-reports.ts";
import { meshReports } from "./host-share.ts";

/** Limit on host and workload certificates in one response. */
const LEAVES_MAX = 10_000;

export interface CertificatesDeps
  extends Pick<CredentialRoutesDeps, "store" | "secrets" | "hub" | "issuer" | "others" | "clock"> {
  readonly reports: AgentReports;
  /** The certificate that this server currently presents. */
  serverCertificate(): { readonly name: string; readonly notAfterMs: number };
}

function expiryOf(
  notAfterMs: number,
  nowMs: number,
  late: "overdue" | "soon",
  withinMs: number,
): Expiry {
  const leftMs = notAfterMs - nowMs;
  return { notAfterMs, state: leftMs <= 0 ? "expired" : leftMs < withinMs ? late : "valid" };
}

interface LeafDates {
  /** Absent: the certificate counts as having the lifetime that is set now. */
  readonly issuedAtMs?: number | undefined;
  readonly notAfterMs: number;
}

function leafExpiry(
  { issuedAtMs, notAfterMs }: LeafDates,
  { issuer, clock }: CertificatesDeps,
): Expiry {
  const lifetimeMs = issuedAtMs === undefined ? issuer.leafLifetimeMs : notAfterMs - issuedAtMs;
  return expiryOf(notAfterMs, clock.wallMs(), "overdue", overdueLeftMs(lifetimeMs));
}

export async function certificatesPage(deps: CertificatesDeps): Promise<CertificatesPage> {
  const [{ reports, missing }, state] = [await meshReports(deps), await deps.store.state()];
  const byExpiry = (a: Expiry, b: Expiry): number => a.notAfterMs - b.notAfterMs;
  const leaves = state.hosts
    .flatMap((host) => certificatesOfHost(host, reports.get(host.name), deps))
    .sort(byExpiry);
  const silent = state.hosts.filter(({ name }) => reports.get(name)?.ok !== true).length;
  const gaps = [
    ...missing,
    silent > 0 &&
      `No report from ${silent} of ${state.hosts.length} hosts: their workloads' certificates are not listed.`,
    leaves.length > LEAVES_MAX &&
      `${leaves.length - LEAVES_MAX} certificates of hosts and workloads expire later and are not listed.`,
    deps.hub.hasPeers &&
      "Each of the other config servers lists its own server and intermediate certificates.",
    "Certificates that a gateway reads from files on its host are not listed.",
  ];
  const all = [...ownRows(deps), ...gatewayRows(state, deps), ...leaves.slice(0, LEAVES_MAX)];
  return {
    nowMs: deps.clock.wallMs(),
    certificates: all.sort(byExpiry),
    gaps: gaps.filter((gap) => gap !== false),
  };
}

/**
 * The certificates that the host reports as in use. Without a report: the last one that this server
 * issued to the host or saw it present.
 */
export function certificatesOfHost(
  host: HostRecord,
  reported: Reported | undefined,
  deps: CertificatesDeps,
): CertificateRow[] {
  const { trustDomain } = deps.issuer;
  const own = hostIdentity(trustDomain, host.name);
  const expiries = new Map<string, LeafDates>(
    reported?.ok ? reported.value.certificates.map((one) => [one.identity, one]) : [],
  );
  const isReported = expiries.has(own);
  const seenMs = deps.hub.certificateExpiryOf(host.name);
  if (!isReported && seenMs !== undefined) expiries.set(own, { notAfterMs: seenMs });
  return [...expiries]
    .filter(([identity]) => isGranted(identity, host, trustDomain))
    .map(([identity, dates]) => {
      const expiry = leafExpiry(dates, deps);
      const advice =
        expiry.state === "valid" ? "The agent renews it." : "Run `meshctl check` on the host.";
      return {
        ...expiry,
        kind: identity === own ? "host" : "workload",
        name: identity,
        host: host.name,
        note: identity === own && !isReported ? `As this server last saw it. ${advice}` : advice,
      };
    });
}

function ownRows(deps: CertificatesDeps): CertificateRow[] {
  const { issuer, clock } = deps;
  const nowMs = clock.wallMs();
  const server = deps.serverCertificate();
  const note = "The config server renews it, and logs a failure.";
  return [
    ...issuer.expiries.map(({ kind, name, action, notAfterMs, soonMs }) => ({
      kind,
      name,
      note: action,
      ...expiryOf(notAfterMs, nowMs, "soon", soonMs),
    })),
    { kind: "server", name: server.name, note, ...leafExpiry(server, deps) },
  ];
}

function gatewayRows(state: MeshState, { secrets, clock }: CertificatesDeps): CertificateRow[] {
  const nowMs = clock.wallMs();
  const caExpiries = secrets.earliestCaExpiries(state.secrets);
  const rows: CertificateRow[] = [];
  for (const { name, certificate, order, hosts } of secrets.views(state, nowMs)) {
    const add = (what: string, expiry: Expiry, note: string): void => {
      const use = hosts.length === 0 ? "No host uses it. " : "";
      rows.push({ kind: "gateway", name: `${name}: ${what}`, ...expiry, note: use + note });
    };
    const addManual = (what: string, dates: { notBeforeMs: number; notAfterMs: number }): void =>
      add(
        what,
        expiryOf(dates.notAfterMs, nowMs, "soon", gatewayWarningMs(dates, false)),
        `\`meshctl resource secret create ${name}\` replaces it.`,
      );
    const ca = caExpiries.get(name);
    if (ca !== undefined) addManual(`authority ${ca.subject}`, ca);
    if (certificate === undefined) continue;
    const { names, notAfterMs } = certificate;
    if (order === undefined) addManual(names.join(", "), certificate);
    else if (order.problem === undefined)
      add(
        names.join(", "),
        expiryOf(notAfterMs, nowMs, "overdue", gatewayWarningMs(certificate, true)),
        "The config server renews it by ACME.",
      );
    else
      add(
        names.join(", "),
        expiryOf(notAfterMs, nowMs, "overdue", Infinity),
        `The ACME order failed: ${order.problem}`,
      );
  }
  return rows;
}
