// Loads a data thread's OTLP exporter and tracer when a snapshot first configures
// them. Until then they cost neither code nor timers.

import { Lazy } from "#agent/base/lazy.ts";
import { LazySubsystem } from "#agent/control/state/subsystem.ts";
import type { ToThread } from "#agent/control/supervisor/thread-messages.ts";
import { isProxyVariable } from "#agent/io/external/proxy-environment.ts";
import type { OpenLogExport } from "#agent/observe/logs/access-outputs.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

export class ThreadTelemetry {
  readonly #loop: Loop;
  readonly #plane: ProxyContext;
  /** The thread's only exporter, for all signals. */
  readonly #exporter = new Lazy(async () => {
    const { OtlpExporter } = await this.#loop.waitFor(
      import("#agent/proxy/telemetry/otlp-exporter.ts"),
    );
    return new OtlpExporter(this.#plane);
  });
  readonly tracer = new LazySubsystem(
    ({ host, workloads }) => [host, ...workloads].some(({ telemetry }) => telemetry?.tracing),
    // Traffic continues without a tracer.
    () => this.#startTracer().catch(this.#plane.deps.bug),
  );

  constructor(loop: Loop, plane: ProxyContext) {
    this.#loop = loop;
    this.#plane = plane;
  }

  async logExports(): Promise<OpenLogExport> {
    const { logExports } = await this.#loop.waitFor(
      import("#agent/proxy/telemetry/log-records.ts"),
    );
    return logExports(this.#plane, await this.#exporter.load());
  }

  async #startTracer(): Promise<void> {
    const { Tracer } = await import("#agent/proxy/telemetry/tracer.ts");
    const { SystemRandom } = await import("#agent/os/sys/system-random.ts");
    const { ExternalTraceLimiter } = await import("#agent/proxy/telemetry/external-traces.ts");
    this.#plane.context.traceGate = new ExternalTraceLimiter(this.#plane.deps);
    this.#plane.context.tracer = new Tracer({
      proxy: this.#plane,
      exporter: await this.#exporter.load(),
      random: new SystemRandom(),
      preciseWallMs: () => this.#loop.preciseWallMs(),
      // A tag must not send the forward proxy's password to a collector.
      variable: (name) =>
        Object.hasOwn(process.env, name) && !isProxyVariable(name) ? process.env[name] : undefined,
    });
  }

  /**
   * A host's metrics form one OTLP resource. They are sent with the identity used for programs
   * outside any workload.
   */
  async exportMetric({
    collector,
    item,
    points,
  }: Extract<ToThread, { type: "metric" }>): Promise<void> {
    const exporter = await this.#exporter.load();
    const client = this.#plane.view?.client(undefined);
    if (client === undefined) return; // a freshly replaced thread; the next export includes these counts
    const host = client.mesh.snapshot.host.name;
    const resource = {
      "service.name": "ironmesh-agent",
      "service.instance.id": host,
      "host.name": host,
    };
    exporter.queue({ collector, signal: "metrics", client, resource }).add(item, points);
  }

  /**
   * For a draining thread. Returns true once its last connection has ended, and its last exports
   * are sent or counted as lost.
   */
  finish(): boolean {
    const exporter = this.#exporter.value;
    if (this.#plane.context.open.size > (exporter?.openCalls ?? 0)) return false;
    return exporter?.finish() ?? true;
  }
}
