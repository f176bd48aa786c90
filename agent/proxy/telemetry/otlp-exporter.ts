// A data thread's OTLP exporter for traces, metrics and logs. provider-calls.ts describes which
// resources apply to the export requests.
import type { Timer } from "#agent/base/clock.ts";
import { EDIT_HEADROOM } from "#agent/base/net/net.ts";
import type { Collector } from "#agent/policy/telemetry.ts";
import {
  type ExportOutcome,
  readExportOutcome,
  writeExportCall,
} from "#agent/protocol/otlp/export-call.ts";
import type { Signal } from "#agent/protocol/otlp/otlp-json.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import { connectorToProvider } from "#agent/proxy/context/provider-calls.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { ProviderCall } from "#agent/proxy/filters/ext-authz/call.ts";
import { OtlpQueue } from "./otlp-queue.ts";

/** Memory limit for all queues of a thread. */
const QUEUED_BYTES_MAX = 8_388_608;
/** An exiting thread waits this long for its collectors. */
const FINISH_MS = 1_000;
/** Above this number of queues, idle ones from earlier snapshots are evicted. */
const QUEUES_MAX = 512;

export interface Export {
  readonly collector: Collector;
  readonly signal: Signal;
  /** Export requests use this client's identity. */
  readonly client: Pick<ClientView, "outboundPort" | "identity">;
  /** Attributes of the OTLP resource, such as `service.name`. */
  readonly resource: Readonly<Record<string, string>>;
}

export class OtlpExporter {
  readonly #proxy: ProxyContext;
  readonly #queues = new Map<string, OtlpQueue>();
  /** Queues in use, including evicted ones that are still being used. */
  readonly #used = new Set<OtlpQueue>();
  readonly #request = new OtlpWriter();
  readonly #calls = new Set<ProviderCall>();
  #queuedBytes = 0;
  #isFinishing = false;

  constructor(proxy: ProxyContext) {
    this.#proxy = proxy;
  }

  /** Number of data plane connections that are export requests. */
  get openCalls(): number {
    return this.#calls.size;
  }

  /**
   * Returns the same queue for equal arguments, so batches and backoff survive a new snapshot. Too
   * slow for the hot path; cache the result.
   */
  queue({ client: { outboundPort, identity }, ...rest }: Export): OtlpQueue {
    const target = { ...rest, client: { outboundPort, identity } };
    const key = JSON.stringify(target);
    if (this.#queues.size >= QUEUES_MAX)
      for (const [old, queue] of this.#queues) if (queue.isIdle) this.#queues.delete(old);
    const queue = this.#queues.get(key) ?? this.#newQueue(target);
    this.#queues.set(key, queue);
    return queue;
  }

  #newQueue(target: Export): OtlpQueue {
    const labels = { provider: target.collector.name, signal: target.signal };
    const queue: OtlpQueue = new OtlpQueue(labels, {
      ...this.#proxy.deps,
      after: (afterMs, task) => {
        for (const one of this.#used) if (one.isIdle) this.#used.delete(one);
        this.#used.add(queue);
        return this.#after(afterMs, task);
      },
      send: (items, done) => this.#send(target, items, done),
      claim: (bytes) => {
        if (this.#queuedBytes + bytes > QUEUED_BYTES_MAX) return false;
        this.#queuedBytes += bytes;
        return true;
      },
    });
    return queue;
  }

  #after(afterMs: number, task: () => void): Timer {
    const { wheel, http2 } = this.#proxy.deps;
    if (afterMs > 0) return wheel.after(afterMs, task);
    let isWanted = true;
    http2.soon(() => isWanted && task());
    return {
      cancel() {
        isWanted = false;
      },
    };
  }

  /**
   * Flushes a thread that has served its last request. Call it until it returns true, when
   * everything is sent or counted as lost.
   */
  finish(): boolean {
    if (this.#queuedBytes === 0) return true;
    if (this.#isFinishing) return false;
    this.#isFinishing = true;
    for (const queue of [...this.#used]) queue.finish();
    this.#after(FINISH_MS, () => {
      for (const queue of this.#used) queue.abandon();
      this.#isFinishing = false;
    });
    return false;
  }

  #send(target: Export, items: Uint8Array, done: (outcome: ExportOutcome) => void): Timer {
    const { collector, signal } = target;
    const { context, deps } = this.#proxy;
    const fail = (reason: string): void => done({ is: "retry", reason, afterMs: 0 });
    const client = this.#proxy.view?.clientOf(target.client);
    const serve = client
      ? connectorToProvider(this.#proxy, client, collector)
      : "no configuration yet";
    if (typeof serve === "string") return this.#after(0, () => fail(serve));
    const cancel = (): void => {
      this.#calls.delete(call);
      deadline.cancel();
      call.cancel();
    };
    const deadline = this.#after(collector.timeoutMs, () => {
      cancel();
      fail(`no response within ${collector.timeoutMs} ms`);
    });
    const soon = (task: () => void): void => deps.http2.soon(task);
    const call: ProviderCall = new ProviderCall({ soon }, (bytes) => {
      if (!this.#calls.has(call)) return;
      cancel();
      done(readExportOutcome(collector.form, context.responseHead, bytes, deps.clock.wallMs()));
    });
    this.#calls.add(call);
    const bytes = writeExportCall(collector, signal, this.#envelope(target, items));
    call.send(serve, bytes, 0, bytes.length - EDIT_HEADROOM);
    return { cancel };
  }

  /**
   * Returns the Export*ServiceRequest in two parts. All signals use the same field numbers here.
   */
  #envelope({ resource }: Export, items: Uint8Array): Uint8Array[] {
    const writer = this.#request;
    writer.length = 0;
    const ofResource = writer.open(1);
    const attributes = writer.open(1);
    for (const [key, value] of Object.entries(resource)) writer.attribute(1, key, value);
    writer.close(attributes);
    const ofScope = writer.open(2);
    const scope = writer.open(1);
    writer.text(1, "ironmesh");
    writer.close(scope);
    writer.close(ofScope, items.length);
    writer.close(ofResource, items.length);
    return [writer.written, items];
  }
}

/** The resource attributes of a workload, or of the host for programs of no workload. `service.name` is Istio's `APP.NAMESPACE`. */
export function resourceOf({ mesh, workload, party }: ClientView): Record<string, string> {
  const host = mesh.snapshot.host.name;
  if (workload === undefined) return { "service.name": host, "host.name": host };
  return {
    "service.name": `${party.app}.${party.namespace}`,
    "service.namespace": party.namespace,
    "service.instance.id": `${party.workload}.${party.namespace}.${host}`,
    ...(party.version === "unknown" ? {} : { "service.version": party.version }),
    "host.name": host,
  };
}
