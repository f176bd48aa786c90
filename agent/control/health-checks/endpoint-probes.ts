// Probes the endpoints of one HealthCheck, while this host is one of its probers.

import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { Random } from "#agent/base/clock.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import {
  CHECKED_ADDRESSES_MAX,
  type HealthCheck,
  type ProbeRoute,
  type ProbeTarget,
  probeIdOf,
} from "#agent/policy/health-checks.ts";

/** For each address, the time over which the first probes spread, so that they do not all run at once. */
const SPREAD_MS = 4;

export interface EndpointProbesDeps extends TaskDeps {
  readonly random: Random;
  /** Resolves to undefined if the probe passes, otherwise to a short reason. */
  probeAt(
    probe: ReadinessProbe,
    address: string,
    timeoutMs: number,
    route: ProbeRoute,
  ): Promise<string | undefined>;
  /** Keeps the name resolved. Undefined: its first lookup has not ended. */
  resolve(name: string): readonly string[] | undefined;
}

export class EndpointProbes {
  /** The addresses that fail, by probeIdOf(), each with its latest reason. */
  readonly failing: Map<string, string>;
  readonly #passing: Set<string>;
  /** True once all addresses have had a result. */
  #isSettled = false;
  #isResolving = true;
  readonly #deps: EndpointProbesDeps;
  readonly #onChange: () => void;
  readonly #running = new Map<string, { readonly text: string; readonly task: PeriodicTask }>();

  /** A new prober starts from the others' result, so that a change of probers restores no endpoint. */
  constructor(
    { failing, passing }: Readonly<Record<"failing" | "passing", Iterable<string>>>,
    deps: EndpointProbesDeps,
    onChange: () => void,
  ) {
    this.#passing = new Set(passing);
    this.failing = new Map([...failing].map((id) => [id, "an earlier probe failed"]));
    this.#deps = deps;
    this.#onChange = onChange;
  }

  /** The addresses that pass. Undefined while clients must not wait for the others. */
  get passing(): ReadonlySet<string> | undefined {
    const hasResult = (id: string): boolean => this.#passing.has(id) || this.failing.has(id);
    this.#isSettled ||= !this.#isResolving && this.#running.keys().every(hasResult);
    return this.#isSettled && this.#running.size < CHECKED_ADDRESSES_MAX
      ? this.#passing
      : undefined;
  }

  /** Call it regularly, because the addresses of a name change. */
  update({ name, probe, targets }: HealthCheck): void {
    const { wanted, isResolving } = this.#resolve(targets);
    for (const [id, { task }] of this.#running) {
      if (wanted.has(id)) continue;
      task.stop();
      this.#running.delete(id);
    }
    for (const [id, [address, target]] of wanted) {
      const own = probeFor(probe, target);
      const text = JSON.stringify([own, target]);
      if (this.#running.get(id)?.text === text) continue;
      this.#running.get(id)?.task.stop();
      const delayMs = (probe.initialDelaySeconds ?? 0) * 1_000;
      const task = this.#task(name, { ...target, address }, own);
      task.start(delayMs + this.#deps.random.unit() * wanted.size * SPREAD_MS);
      this.#running.set(id, { text, task });
    }
    this.#isResolving = isResolving;
    for (const id of isResolving ? [] : [...this.failing.keys(), ...this.#passing])
      if (!wanted.has(id) && (this.failing.delete(id) || this.#passing.delete(id)))
        this.#onChange();
  }

  stop(): void {
    for (const { task } of this.#running.values()) task.stop();
  }

  #resolve(targets: readonly ProbeTarget[]) {
    const wanted = new Map<string, readonly [address: string, target: ProbeTarget]>();
    let isResolving = false;
    for (const target of targets) {
      const addresses = target.isName ? this.#deps.resolve(target.address) : [target.address];
      isResolving ||= addresses === undefined;
      for (const address of addresses ?? [])
        if (!isLoopback(address) && wanted.size < CHECKED_ADDRESSES_MAX)
          wanted.set(probeIdOf(address, target.port), [address, target]);
    }
    return { wanted, isResolving };
  }

  #task(healthCheck: string, target: ProbeTarget, probe: ReadinessProbe): PeriodicTask {
    const { address, port, proxyHeader, tls } = target;
    const id = probeIdOf(address, port);
    const [toPass, toFail] = [probe.successThreshold || 1, probe.failureThreshold || 3];
    /** Consecutive results that contradict the current state. */
    let count = 0;
    const everyMs = (probe.periodSeconds || 10) * 1_000;
    const timeoutMs = (probe.timeoutSeconds || 1) * 1_000;
    const task: PeriodicTask = new PeriodicTask({ everyMs }, this.#deps, async () => {
      const reason = await this.#deps.probeAt(probe, address, timeoutMs, { proxyHeader, tls });
      if (task.isStopped) return;
      const wasFailing = this.failing.has(id);
      if (wasFailing && reason !== undefined) this.failing.set(id, reason);
      count = wasFailing === (reason === undefined) ? count + 1 : 0;
      // As in Envoy, the first result decides without a threshold.
      const isFirst = !wasFailing && !this.#passing.has(id);
      if (!isFirst && count < (wasFailing ? toPass : toFail)) return;
      count = 0;
      this.#change(healthCheck, id, reason);
    });
    return task;
  }

  #change(healthCheck: string, endpoint: string, reason: string | undefined): void {
    const { log } = this.#deps;
    if (reason === undefined) {
      this.#passing.add(endpoint);
      if (this.failing.delete(endpoint))
        log.info("endpoint passes this host's probe again", { healthCheck, endpoint });
    } else {
      this.#passing.delete(endpoint);
      this.failing.set(endpoint, reason);
      log.warn("endpoint fails this host's probe", { healthCheck, endpoint, reason });
    }
    this.#onChange();
  }
}

/** The default Host header is the SNI of the traffic's TLS, or else the endpoint's host name. */
function probeFor(
  probe: ReadinessProbe,
  { address, isName, port, tls }: ProbeTarget,
): ReadinessProbe {
  const { httpGet, grpc } = probe;
  if (grpc !== undefined) return { ...probe, grpc: { ...grpc, port } };
  if (httpGet === undefined) return { ...probe, tcpSocket: { port } };
  const serverName = httpGet.scheme === "HTTP" ? undefined : tls?.serverName;
  const name = serverName || (isName ? address : undefined);
  const isDefaultPort = port === (httpGet.scheme === "HTTPS" || serverName ? 443 : 80);
  const host = { name: "host", value: isDefaultPort ? name : `${name}:${port}` };
  const httpHeaders = [...(name ? [host] : []), ...(httpGet.httpHeaders ?? [])];
  return { ...probe, httpGet: { ...httpGet, port, httpHeaders } };
}
