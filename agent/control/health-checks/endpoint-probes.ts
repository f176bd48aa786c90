// Probes the endpoints of one HealthCheck, while this host is one of its probers.

import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { Random } from "#agent/base/clock.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import {
  CHECKED_ADDRESSES_MAX,
  type HealthCheck,
  type ProbeTarget,
  probeIdOf,
} from "#agent/policy/health-checks.ts";

/** The first probes begin at random within this time, so that they do not all run at once. */
const SPREAD_MS = 1_000;

export interface EndpointProbesDeps extends TaskDeps {
  readonly random: Random;
  /** Resolves to undefined if the probe passes, otherwise to a short reason. */
  probeAt(probe: ReadinessProbe, address: string, timeoutMs: number): Promise<string | undefined>;
  /** Keeps the name resolved. Undefined: its first lookup has not ended. */
  resolve(name: string): readonly string[] | undefined;
}

export class EndpointProbes {
  /** The addresses that fail, by probeIdOf(), each with its latest reason. */
  readonly failing: Map<string, string>;
  readonly #deps: EndpointProbesDeps;
  readonly #onChange: () => void;
  readonly #running = new Map<string, { readonly text: string; readonly task: PeriodicTask }>();

  /** A new prober starts from the others' result, so that a change of probers restores no endpoint. */
  constructor(failing: Iterable<string>, deps: EndpointProbesDeps, onChange: () => void) {
    this.failing = new Map([...failing].map((id) => [id, "an earlier probe failed"]));
    this.#deps = deps;
    this.#onChange = onChange;
  }

  /** Call it regularly, because the addresses of a name change. */
  update({ name, probe, targets }: HealthCheck): void {
    const { wanted, isResolving } = this.#resolve(targets);
    for (const [id, { task }] of this.#running) {
      if (wanted.has(id)) continue;
      task.stop();
      this.#running.delete(id);
    }
    for (const id of isResolving ? [] : this.failing.keys())
      if (!wanted.has(id) && this.failing.delete(id)) this.#onChange();
    for (const [id, [address, target]] of wanted) {
      const own = probeFor(probe, target);
      const text = JSON.stringify(own);
      if (this.#running.get(id)?.text === text) continue;
      this.#running.get(id)?.task.stop();
      this.#running.set(id, { text, task: this.#start(name, id, address, own) });
    }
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

  #start(healthCheck: string, id: string, address: string, probe: ReadinessProbe): PeriodicTask {
    const { random, probeAt } = this.#deps;
    const [toPass, toFail] = [probe.successThreshold || 1, probe.failureThreshold || 3];
    /** Consecutive results that contradict the current state. */
    let count = 0;
    const everyMs = (probe.periodSeconds || 10) * 1_000;
    const timeoutMs = (probe.timeoutSeconds || 1) * 1_000;
    const task: PeriodicTask = new PeriodicTask({ everyMs }, this.#deps, async () => {
      const reason = await probeAt(probe, address, timeoutMs);
      if (task.isStopped) return;
      const wasFailing = this.failing.has(id);
      if (wasFailing && reason !== undefined) this.failing.set(id, reason);
      count = wasFailing === (reason === undefined) ? count + 1 : 0;
      if (count < (wasFailing ? toPass : toFail)) return;
      count = 0;
      this.#change(healthCheck, id, reason);
    });
    return task.start((probe.initialDelaySeconds ?? 0) * 1_000 + random.unit() * SPREAD_MS);
  }

  #change(healthCheck: string, endpoint: string, reason: string | undefined): void {
    const { log } = this.#deps;
    if (reason === undefined) {
      this.failing.delete(endpoint);
      log.info("endpoint passes this host's probe again", { healthCheck, endpoint });
    } else {
      this.failing.set(endpoint, reason);
      log.warn("endpoint fails this host's probe", { healthCheck, endpoint, reason });
    }
    this.#onChange();
  }
}

/** A host name is the default Host header, and therefore the SNI. */
function probeFor(probe: ReadinessProbe, { address, isName, port }: ProbeTarget): ReadinessProbe {
  const { httpGet, grpc } = probe;
  if (grpc !== undefined) return { ...probe, grpc: { ...grpc, port } };
  if (httpGet === undefined) return { ...probe, tcpSocket: { port } };
  const isDefaultPort = port === (httpGet.scheme === "HTTPS" ? 443 : 80);
  const host = { name: "host", value: isDefaultPort ? address : `${address}:${port}` };
  const httpHeaders = [...(isName ? [host] : []), ...(httpGet.httpHeaders ?? [])];
  return { ...probe, httpGet: { ...httpGet, port, httpHeaders } };
}
