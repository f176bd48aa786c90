// Evaluates whether this host's gateways can serve, for readiness, warnings and the gateway view
// (docs/design/gateways.md). It reads only the host's own state, so no client can make a gateway
// look unavailable.

import type {
  GatewayProblem,
  GatewayReport,
  ListenerReport,
} from "#agent/api/messages/gateway-report.ts";
import { isServable, listenerTitle } from "#agent/api/operator/gateway-view.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { CredentialState, TlsSettings } from "#agent/base/net/tls-settings.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadQueries } from "#agent/control/supervisor/thread-queries.ts";
import type {
  DeclaredListener,
  GatewayDatagrams,
  GatewayPort,
} from "#agent/policy/gateway-ports.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import {
  certificateProblem,
  identityProblem,
  type MeshCertificate,
  NO_LISTENERS,
  NO_ROUTES,
  portProblem,
  sourceOf,
} from "./gateway-problems.ts";

const POLL_MS = 1_000;
/** A problem becomes a warning after this time, because a snapshot can precede its certificate. */
const CONFIRM_MS = 400;
/** A data thread reads the files, and serves no traffic meanwhile. */
const CREDENTIALS_PER_POLL_MAX = 32;
/** The bounds of gateway-report.ts. */
const REPORTS_BYTES_MAX = 480_000;
const LIST_MAX = 32;
const TEXT_CHARS_MAX = 1_024;

type Inspection = ReturnType<ThreadQueries["gateways"]>;

export interface GatewayHealthDeps extends TaskDeps {
  readonly clock: Clock;
  /** Resolves to undefined if the data thread does not reply. */
  inspect(settings: readonly TlsSettings[]): Promise<Inspection | undefined>;
  /** Undefined while the agent starts. */
  certificates(): readonly MeshCertificate[] | undefined;
  /** The credentials that have an ACME order. */
  ordered(): ReadonlySet<string>;
}

interface Listener extends DeclaredListener {
  readonly port: GatewayPort | GatewayDatagrams;
  readonly terms: TlsSettings | undefined;
  /** `terms` as JSON. */
  readonly key: string;
}

export class GatewayHealth implements Subsystem {
  reports: readonly GatewayReport[] = [];
  warnings: readonly AgentWarning[] = [];
  /** Set while the host has gateways, and none of them can serve. */
  notReadyReason: string | undefined = "the gateway's listeners are not checked yet";
  readonly #deps: GatewayHealthDeps;
  readonly #task: PeriodicTask;
  #workloads: readonly LocalWorkload[] = [];
  #listeners: readonly Listener[] = [];
  /** By Listener.key, in the order of their next inspection. */
  #credentials = new Map<
    string,
    { readonly terms: TlsSettings; readonly state?: CredentialState | undefined }
  >();
  /** The start of each current problem. */
  #sinceMs = new Map<string, number>();
  /** The gateways and listeners that could serve at some time. */
  #configured = new Set<string>();
  /** The listeners that served all their names at some time. */
  #matched = new Set<string>();
  #ordered: ReadonlySet<string> = new Set();

  constructor(deps: GatewayHealthDeps) {
    this.#deps = deps;
    const everyMs = () => (this.#sinceMs.size > this.warnings.length ? CONFIRM_MS : POLL_MS);
    this.#task = new PeriodicTask({ everyMs }, deps, () => this.#poll());
  }

  activated({ workloads, gateways = [], udpGateways = [] }: Snapshot): void {
    this.#workloads = workloads;
    this.#listeners = [...gateways, ...udpGateways].flatMap((port) => {
      const servers = "serves" in port && port.serves.is === "tls" ? port.serves.servers : [];
      return port.listeners.map((listener) => {
        const terms = servers[listener.tlsServer ?? -1]?.terms;
        return { ...listener, port, terms, key: JSON.stringify(terms ?? null) };
      });
    });
    const wanted = new Map(
      this.#listeners.flatMap(({ key, terms }) => (terms ? [[key, { terms }] as const] : [])),
    );
    this.#credentials = new Map([
      ...wanted.entries().filter(([key]) => !this.#credentials.has(key)),
      ...this.#credentials.entries().filter(([key]) => wanted.has(key)),
    ]);
    void this.#task.request();
  }

  /** Resolves when the check of the last activated snapshot has ended. */
  checked(): Promise<void> {
    return this.#task.idle();
  }

  /** A reply that exceeds the server's limits would end the session. */
  boundedReports(): Result<readonly GatewayReport[], string> {
    return Buffer.byteLength(JSON.stringify(this.reports)) <= REPORTS_BYTES_MAX
      ? ok(this.reports)
      : err("it has too many listeners to list: run `meshctl status --agent` there");
  }

  handOver(): void {
    this.#task.stop();
  }
  stop(): void {
    this.#task.stop();
  }

  async #poll(): Promise<void> {
    const credentials = this.#credentials;
    const due = [...credentials.entries().take(CREDENTIALS_PER_POLL_MAX)];
    const inspection = await this.#deps.inspect(due.map(([, { terms }]) => terms));
    if (inspection === undefined || credentials !== this.#credentials) return;
    for (const [index, [key, { terms }]] of due.entries()) {
      credentials.delete(key);
      credentials.set(key, { terms, state: inspection.credentials[index] });
    }
    this.#ordered = this.#deps.ordered();
    this.reports = this.#workloads.flatMap((workload, index) =>
      workload.selector.is === "agent" ? this.#evaluate(workload, index, inspection) : [],
    );
    this.#updateWarnings();
  }

  #evaluate(workload: LocalWorkload, index: number, inspection: Inspection): GatewayReport {
    const { clock } = this.#deps;
    const certificates = this.#deps.certificates();
    const own = this.#listeners
      .filter(({ port }) => port.workload === index)
      .map((listener) => ({ ...listener, report: this.#describe(listener, inspection) }));
    const identity =
      certificates !== undefined && own.some(({ role }) => role !== "east_west")
        ? identityProblem(workload.identity, certificates, clock.wallMs())
        : undefined;
    const hasTls = own.some(({ tlsServer }) => tlsServer !== undefined);
    const usesAcme = own.some(({ terms }) =>
      terms?.credentials.some((credential) => this.#ordered.has(sourceOf(credential))),
    );
    const isReady = own.some(({ role, port, report: { problems } }) => {
      if (identity !== undefined && role !== "east_west") return false;
      // The load balancer must deliver the HTTP-01 challenge, or no certificate is ever issued.
      if (usesAcme && port.at.protocol === "http")
        return problems.every(({ code }) => code === NO_ROUTES.code);
      // A redirect is only as useful as its target, unless a load balancer terminates the TLS.
      if (role === "redirect" && hasTls && port.at.trustedProxies === undefined) return false;
      return problems.every(isServable);
    });
    return {
      gateway: `${workload.namespace}/${workload.name}`,
      isReady,
      problems: own.length === 0 ? [NO_LISTENERS] : [identity ?? []].flat(),
      listeners: own.map(({ report }) => report),
    };
  }

  #describe(listener: Listener, { unboundTcp, unboundUdp }: Inspection): ListenerReport {
    const { resource, protocol, hostnames, routes, role, terms, port } = listener;
    const unbound = (
      "serves" in port ? unboundTcp.filter(({ address }) => address === port.address) : unboundUdp
    ).find((failed) => failed.port === port.at.appPort);
    const state = this.#credentials.get(listener.key)?.state;
    const facts = { ordered: this.#ordered, wallMs: this.#deps.clock.wallMs() };
    const problems = [
      unbound && portProblem(unbound),
      terms && state && certificateProblem(terms, state, hostnames, facts),
      routes.length === 0 && role !== "redirect" ? NO_ROUTES : undefined,
    ];
    const sources = shortened(terms?.credentials.map(sourceOf) ?? []);
    const certificates = state?.is === "usable" ? state.certificates.slice(0, LIST_MAX) : [];
    return {
      resource,
      port: port.at.appPort,
      protocol,
      hostnames: shortened(hostnames),
      routes: role === "redirect" && routes.length === 0 ? ["https-redirect"] : shortened(routes),
      certificates: certificates.map(({ names, notAfterMs }, index) => ({
        source: sources[index] ?? "",
        names: shortened(names),
        notAfterMs,
      })),
      problems: problems.flatMap((problem) =>
        problem ? { ...problem, message: problem.message.slice(0, TEXT_CHARS_MAX) } : [],
      ),
    };
  }

  #updateWarnings(): void {
    const parts = this.reports.flatMap(({ gateway, problems, listeners }) => [
      { name: `Workload ${gateway}`, problems, certificates: [] },
      ...listeners.map((listener) => ({ ...listener, name: listenerTitle(listener) })),
    ]);
    this.#configured = new Set(
      parts.flatMap(({ name, problems }) =>
        this.#configured.has(name) || problems.every(isMismatch) ? name : [],
      ),
    );
    this.#matched = new Set(
      parts.flatMap(({ name, problems, certificates }) =>
        this.#matched.has(name) || (certificates.length > 0 && problems.length === 0) ? name : [],
      ),
    );
    const found = new Map<string, AgentWarning>();
    for (const { name, problems } of parts)
      for (const problem of problems) {
        const isOutage = isMismatch(problem)
          ? this.#matched.has(name)
          : !isSetupStep(problem) || this.#configured.has(name);
        const message = `${name}: ${problem.message}`;
        found.set(`${name} ${problem.code}`, {
          code: problem.code,
          hint: problem.hint,
          message,
          ...(isOutage ? { unavailable: name } : {}),
        });
      }
    const nowMs = this.#deps.clock.nowMs();
    this.#sinceMs = new Map(found.keys().map((key) => [key, this.#sinceMs.get(key) ?? nowMs]));
    this.warnings = [...found].flatMap(([key, warning]) =>
      nowMs - (this.#sinceMs.get(key) ?? nowMs) >= CONFIRM_MS ? warning : [],
    );
    // The response needs no authentication, so it has the causes but no names.
    const codes = [...new Set(found.values().map(({ code }) => code))].join(", ");
    const isReady = this.reports.length === 0 || this.reports.some((report) => report.isReady);
    this.notReadyReason = isReady
      ? undefined
      : `no gateway listener can serve (${codes}); see \`meshctl status --agent\``;
  }
}

const isMismatch = ({ code }: GatewayProblem): boolean => code === "gateway_certificate_mismatch";

/** A new gateway passes through these states. They are an outage only if it returns to them. */
const isSetupStep = ({ code }: GatewayProblem): boolean =>
  code === NO_LISTENERS.code || code === NO_ROUTES.code || code === "gateway_certificate_pending";

const shortened = (texts: readonly string[]): string[] =>
  texts.slice(0, LIST_MAX).map((text) => text.slice(0, TEXT_CHARS_MAX));
