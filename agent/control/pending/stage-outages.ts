// Finds the outages of a staged change that its traffic cannot show, because clients keep their old
// connections or are idle: ports that stop accepting connections, clients that lose their identity,
// and the agent's own warnings.
import type { StageEdge, StageOutage } from "#agent/api/messages/stage-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { isEnforcedFor, type PendingStage } from "#agent/api/staging/stage-report.ts";
import { OUTAGES_MAX } from "#agent/api/staging/staged-change.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import type { PortProbe } from "#agent/contracts/mesh/pending-connect.ts";
import type { RunProbe } from "#agent/control/host/run-probe.ts";
import type { LocalWorkload, ProcessSelector } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

/** Hosts apply a version at different times, so an outage must last for this many samples. */
const SAMPLES_MIN = 4;
const SERVICES_MAX = 16;
/** After this many samples of a stage, only failing ports are probed again. */
const PROBED_SAMPLES = 8;
const TEXT_CHARS_MAX = 300;

export interface HostChecks {
  warnings(): readonly AgentWarning[];
  /** Probes each TCP port of these services, without their apps noticing. */
  probe(services: readonly string[]): Promise<readonly PortProbe[]>;
  readonly runProbe: RunProbe;
  /** True if the current probe of this name has failed. */
  isUnready(probe: string): boolean;
  uidOf(user: string): number | undefined;
}

type Host = Pick<Snapshot, "workloads" | "services">;

/** The state before this host ran the change. */
export interface OutageBaseline {
  /** Without tasks. */
  readonly workloads: readonly Pick<
    LocalWorkload,
    "namespace" | "name" | "identity" | "selector"
  >[];
  readonly warnings: readonly string[];
  readonly listening: PortProbe[];
}

export class StageOutages {
  readonly #deps: HostChecks;
  #baseline: OutageBaseline | undefined;
  readonly #services: Set<string>;
  #failed: readonly PortProbe[] = [];
  #isProbing = false;
  readonly #samplesByStage = new Map<string, number>();
  #samplesBySubject = new Map<string, number>();

  constructor(deps: HostChecks, baseline?: OutageBaseline) {
    this.#deps = deps;
    this.#baseline = baseline;
    this.#services = new Set(baseline?.listening.map(({ service }) => service));
  }

  /** Undefined before the first sample. */
  get baseline(): OutageBaseline | undefined {
    return this.#baseline;
  }

  /** Call it once for each sample. Returns the lasting outages that began with the change. */
  sample(step: PendingStage, host: Host, edges: readonly StageEdge[]): StageOutage[] {
    const samples = (this.#samplesByStage.get(step.stage) ?? 0) + 1;
    // A version is served before its step is updated, so a later sample may already show the change.
    this.#baseline ??= {
      workloads: host.workloads
        .filter(({ task }) => task === undefined)
        .map(({ namespace, name, identity, selector }) => ({
          namespace,
          name,
          identity,
          selector,
        })),
      warnings: this.#deps.warnings().map(warningKey),
      listening: [],
    };
    const before = this.#baseline;
    this.#samplesByStage.set(step.stage, samples);
    if (step.stage === "baseline") {
      void this.#probeBaseline(before, servicesToProbe(step, host, edges));
      return [];
    }
    if (samples <= PROBED_SAMPLES || this.#failed.length > 0) void this.#probe(before);
    const found = [
      ...(runsForOwnWorkload(step, host) ? this.#newWarnings(before) : []),
      ...this.#lostIdentities(before, host, edges),
      ...this.#failed.map(({ service, port, result }) => ({
        cause: "port" as const,
        subject: service,
        text: `new connections to ${service}:${port} fail (${result})`,
      })),
    ];
    this.#samplesBySubject = new Map(
      found.map(({ subject }) => [subject, (this.#samplesBySubject.get(subject) ?? 0) + 1]),
    );
    return found.slice(0, OUTAGES_MAX).map(({ cause, subject, text }) => ({
      cause,
      subject: printable(subject),
      text: printable(text),
      isPersistent: (this.#samplesBySubject.get(subject) ?? 0) >= SAMPLES_MIN,
    }));
  }

  async #probeBaseline(
    { listening }: OutageBaseline,
    services: ReadonlySet<string>,
  ): Promise<void> {
    const room = SERVICES_MAX - this.#services.size;
    const added = [...services.difference(this.#services)].slice(0, room);
    if (added.length === 0) return;
    for (const service of added) this.#services.add(service);
    for (const probe of await this.#deps.probe(added))
      if (probe.result === "up") listening.push(probe);
  }

  async #probe({ listening }: OutageBaseline): Promise<void> {
    if (this.#isProbing || listening.length === 0) return;
    this.#isProbing = true;
    const probes = await this.#deps.probe([...this.#services]);
    this.#isProbing = false;
    const wasUp = new Set(listening.map(keyOf));
    this.#failed = probes.filter((probe) => probe.result !== "up" && wasUp.has(keyOf(probe)));
  }

  #newWarnings({ warnings }: OutageBaseline) {
    return this.#deps
      .warnings()
      .filter((warning) => warning.unavailable && !warnings.includes(warningKey(warning)))
      .map(({ code, unavailable = "", message }) => ({
        cause: code.startsWith("gateway_no_") ? ("unconfigured" as const) : ("warning" as const),
        subject: unavailable,
        text: message,
      }));
  }

  /** The processes that called in the baseline would open their next connections as another client. */
  #lostIdentities(before: OutageBaseline, { workloads }: Host, edges: readonly StageEdge[]) {
    const clients = edges.filter(
      ({ reporter, counts }) => reporter === "source" && (counts.baseline?.active ?? 0) > 0,
    );
    return before.workloads.flatMap(({ namespace, name, identity, selector }) => {
      const isClient = clients.some(({ workload }) => workload === `${namespace}/${name}`);
      const successors = workloads.filter((workload) => workload.identity === identity);
      // Replay predicts the effect of a deleted Workload, and of another account.
      if (!isClient || successors.length === 0) return [];
      if (!successors.every((next) => this.#areDisjoint(selector, next.selector))) return [];
      const text = `Workload ${namespace}/${name} no longer selects the processes that make its calls, so their new connections lose its identity`;
      return [{ cause: "identity" as const, subject: identity, text }];
    });
  }

  /** True only if no process can match both. */
  #areDisjoint(before: ProcessSelector, after: ProcessSelector): boolean {
    const [a, b] = [before, after].map((selector) =>
      selector.is === "user"
        ? ({ is: "uid", uid: this.#deps.uidOf(selector.user) } as const)
        : selector,
    );
    if (a?.is === "uid" && b?.is === "uid") return a.uid !== b.uid;
    if (a?.is === "gid" && b?.is === "gid") return a.gid !== b.gid;
    if (a?.is === "container" && b?.is === "container") return a.container !== b.container;
    if (a?.is !== "slice" || b?.is !== "slice") return false;
    return !containsSlice(a.slice, b.slice) && !containsSlice(b.slice, a.slice);
  }
}

const runsForOwnWorkload = ({ phase, scope }: PendingStage, { workloads }: Host): boolean =>
  phase !== "preparing" &&
  workloads.some(
    ({ namespace, name, labels }) =>
      scope && isEnforcedFor(`${namespace}/${taskWorkloadOf(name, labels) ?? name}`, scope),
  );

const warningKey = ({ code, unavailable }: AgentWarning): string => `${code} ${unavailable}`;

/** The services of this host's open connections, and the changed services that it backs. */
function servicesToProbe({ scope }: PendingStage, host: Host, edges: readonly StageEdge[]) {
  const called = edges.filter(({ reporter, unit }) => reporter === "source" && unit === "replies");
  const backed = host.workloads
    .flatMap(({ ports }) => ports.flatMap(({ services }) => services))
    .flatMap(({ service }) => host.services[service]?.host ?? [])
    .filter((service) => scope?.services.includes(service));
  return new Set([...called.map(({ service }) => service), ...backed]);
}

/** `a-b.slice` is inside `a.slice` (systemd.slice(5)). */
const containsSlice = (outer: string, inner: string): boolean =>
  inner === outer || inner.startsWith(outer.replace(/\.slice$/, "-"));

const keyOf = ({ service, port }: PortProbe): string => `${service}:${port}`;
export const printable = (text: string): string =>
  text.slice(0, TEXT_CHARS_MAX).replaceAll(/[^ -~]/g, "?");
