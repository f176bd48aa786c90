// The HTTP and gRPC calls of one plug-in. They reach only mesh services, under the workload's identity.
// Like the calls to a provider, they go straight to the cluster, and pass no route, Sidecar or plug-in.

import { concat } from "#agent/base/bytes.ts";
import { EDIT_HEADROOM, type Stream } from "#agent/base/net/net.ts";
import { parseIstioCluster } from "#agent/contracts/mesh/istio-cluster.ts";
import { isPseudo, MessageHeaders, receivedField } from "#agent/plugin/http/message-headers.ts";
import type {
  GrpcCall,
  GrpcHandler,
  HttpCall,
  HttpMessage,
  PluginHost,
} from "#agent/plugin/plugin.ts";
import { fromBinaryString } from "#agent/plugin/sandbox/guest-memory.ts";
import { limitOf, type PluginConfig } from "#agent/policy/plugins.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { readReply } from "#agent/protocol/ext-authz/reply.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import { connectorToProvider } from "#agent/proxy/context/provider-calls.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { ProviderCall } from "#agent/proxy/filters/ext-authz/call.ts";
import { GrpcCallout } from "./grpc-callout.ts";
import { LimitLog } from "./limit-log.ts";
import { openStreamsOf } from "./open-streams.ts";
import { isFraming, lineOf, pairsOf, parseLines, readFields } from "./wire.ts";

const PSEUDO = [":method", ":path", ":authority"];

/** A client can cause an invalid value. The call then fails later, because modules often panic on a rejection. */
const INVALID = new Uint8Array(0);

type Target = PluginConfig["clusters"][string];

export interface HttpCallDeps {
  readonly proxy: ProxyContext;
  /** The workload under the current snapshot. Undefined if it is gone. */
  client(): ClientView | undefined;
}

export class HttpCalls {
  readonly #config: PluginConfig;
  readonly #deps: HttpCallDeps;
  readonly #limitLog: LimitLog;
  #calls = 0;
  #bytes = 0;

  constructor(config: PluginConfig, deps: HttpCallDeps) {
    this.#config = config;
    this.#deps = deps;
    this.#limitLog = new LimitLog(deps.proxy);
  }

  /** See PluginHost.httpCall(). */
  start(
    call: HttpCall,
    done: (response: HttpMessage | undefined) => void,
  ): ReturnType<PluginHost["httpCall"]> {
    const target = this.#targetOf(call.cluster);
    if (target === undefined) return "unknown_cluster";
    if (!this.#hasCapacity()) return "too_many_calls";
    const bytes = encodeCall(call);
    if (bytes === undefined) return "invalid_request";
    const { http2, clock } = this.#deps.proxy.deps;
    const isHead = call.headers.some(([name, value]) => name === ":method" && value === "HEAD");
    const timeoutMsMax = limitOf(this.#config, "callTimeoutMs");
    const startMs = clock.nowMs();
    const timeoutMs = Math.min(call.timeoutMs || timeoutMsMax, timeoutMsMax);
    let isOpen = true;
    let heldBytes = bytes.length;
    const end = (): void => {
      if (isOpen) this.#count(-1, -heldBytes);
      isOpen = false;
    };
    const stream = new ProviderCall(http2, (response) => {
      if (!isOpen) return;
      end();
      if (clock.nowMs() - startMs >= timeoutMsMax)
        this.#limitLog.exceeded(this.#config, "callTimeoutMs");
      done(stream.isTruncated ? undefined : this.#decode(response, isHead));
    });
    stream.responseBytesMax = limitOf(this.#config, "callResponseBytes");
    stream.reserve = (length) => {
      if (!isOpen || stream.isTruncated) return false;
      if (!this.#allows("callResponseBytes", heldBytes - bytes.length + length)) return false;
      if (!this.#allows("callMemoryBytes", this.#bytes + length)) return false;
      heldBytes += length;
      this.#count(0, length);
      return true;
    };
    this.#count(1, heldBytes);
    // The thread's head still belongs to the request that the plug-in is handling. A call that is
    // cancelled meanwhile is not sent.
    http2.soon(() => {
      const serve = (one: Stream): void => this.#connect(one, target, "http", timeoutMs);
      if (bytes === INVALID) stream.onEnd();
      else if (isOpen) stream.send(serve, bytes, 0, bytes.length - EDIT_HEADROOM);
    });
    return () => {
      end();
      http2.soon(() => stream.cancel());
    };
  }

  /** See PluginHost.grpcCall(). */
  startGrpc(call: GrpcCall, handler: GrpcHandler): ReturnType<Required<PluginHost>["grpcCall"]> {
    const target = this.#targetOf(call.cluster);
    if (target === undefined) return "unknown_cluster";
    if (!this.#hasCapacity()) return "too_many_calls";
    const streams = call.timeoutMs === undefined ? openStreamsOf(this.#deps.proxy) : undefined;
    if (streams?.areEnding) return "too_many_calls";
    const head = encodeGrpcHead(call, target);
    const { deps, context } = this.#deps.proxy;
    const timeoutMsMax = limitOf(this.#config, "callTimeoutMs");
    const timeoutMs =
      call.timeoutMs === undefined
        ? undefined
        : Math.min(call.timeoutMs || timeoutMsMax, timeoutMsMax);
    let heldBytes = 0;
    this.#count(1, 0);
    const callout: GrpcCallout = new GrpcCallout(head, handler, {
      soon: (task) => deps.http2.soon(task),
      responseHead: context.responseHead,
      connect: (stream) => {
        if (head === INVALID) stream.reset();
        else this.#connect(stream, target, "grpc", timeoutMs);
        streams?.callouts.add(callout);
      },
      mayBuffer: (bytes) => {
        const growth = bytes - heldBytes;
        if (growth > 0 && !this.#allows("callMemoryBytes", this.#bytes + growth)) return false;
        heldBytes = bytes;
        this.#count(0, growth);
        return true;
      },
      mayReceive: (bytes) => this.#allows("callResponseBytes", bytes),
      release: () => {
        streams?.callouts.delete(callout);
        this.#count(-1, -heldBytes);
      },
    });
    return callout;
  }

  #hasCapacity(): boolean {
    return (
      this.#allows("openCalls", this.#calls + 1) && this.#allows("callMemoryBytes", this.#bytes + 1)
    );
  }

  #allows(limit: Parameters<LimitLog["exceeded"]>[1], amount: number): boolean {
    if (amount <= limitOf(this.#config, limit)) return true;
    this.#limitLog.exceeded(this.#config, limit);
    return false;
  }

  #count(calls: number, bytes: number): void {
    this.#calls += calls;
    this.#bytes += bytes;
  }

  #targetOf(cluster: string): Target | undefined {
    const { clusters } = this.#config;
    if (Object.hasOwn(clusters, cluster)) return clusters[cluster];
    return parseIstioCluster(cluster);
  }

  /**
   * A missing or private service fails the call, and is no unknown cluster. That would be a script
   * error, after which the request continues unchecked.
   */
  #connect(
    stream: Stream,
    target: Target,
    form: "http" | "grpc",
    timeoutMs: number | undefined,
  ): void {
    const client = this.#deps.client();
    const provider = { ...target, name: this.#config.name, form };
    const serve =
      client &&
      isExported(target, client) &&
      connectorToProvider(this.#deps.proxy, client, provider, undefined, timeoutMs);
    if (typeof serve === "function") serve(stream);
    else stream.reset();
  }

  #decode(bytes: Uint8Array, isHead: boolean): HttpMessage | undefined {
    const reply = readReply(this.#deps.proxy.context.responseHead, bytes, isHead);
    if (!reply.ok || !reply.value.isWhole) return undefined;
    const { head, content, trailers } = reply.value;
    const fields = [receivedField(":status", `${head.status}`), ...readFields(head)];
    return {
      headers: pairsOf(fields),
      body: content,
      trailers: pairsOf(parseLines(trailers, trailers.length)),
    };
  }
}

/** Another namespace's private ServiceEntry has that namespace's endpoints and client certificate. */
function isExported({ host, port }: Target, { mesh, workload = -1 }: ClientView): boolean {
  const { services, workloads } = mesh.snapshot;
  const service = services[mesh.tables.serviceByHost(host, port)?.service ?? -1];
  return service?.exportedTo?.includes(workloads[workload]?.namespace ?? "") ?? true;
}

/** Returns the request, followed by EDIT_HEADROOM spare bytes. Reserved headers are left out. */
function encodeCall({ headers, body, trailers }: HttpCall): Uint8Array | undefined {
  const valid = new MessageHeaders(
    "request",
    PSEUDO.map((name) => receivedField(name, "")),
  );
  for (const [name, value] of headers)
    if (name !== "content-length") valid.add(name.toLowerCase(), value);
  const [method, path, host] = PSEUDO.map((name) => valid.values(name)[0]);
  if (valid.isInvalid) return INVALID;
  if (!method || !path || !host) return undefined;
  const lines = valid.fields.filter((one) => !isPseudo(one) && !isFraming(one)).map(lineOf);
  const head = `${method} ${path} HTTP/1.1\r\nhost: ${host}\r\nconnection: close\r\n${lines.join("")}`;
  const [before, after] = framingAround(body.length, trailers, method);
  return concat([
    fromBinaryString(head + before),
    body,
    fromBinaryString(after),
    new Uint8Array(EDIT_HEADROOM),
  ]);
}

function encodeGrpcHead({ path, headers }: GrpcCall, { host }: Target): Uint8Array {
  const valid = new MessageHeaders("request", [receivedField(":authority", host)]);
  for (const [name, value] of headers) valid.add(name.toLowerCase(), value);
  valid.set(":path", path);
  valid.set("content-type", "application/grpc");
  if (valid.isInvalid) return INVALID;
  const lines = valid.fields.filter((field) => !isPseudo(field) && !isFraming(field)).map(lineOf);
  return fromBinaryString(
    `POST ${path} HTTP/1.1\r\nhost: ${valid.values(":authority")[0]}\r\n${lines.join("")}` +
      "te: trailers\r\ntransfer-encoding: chunked\r\nconnection: te, close\r\n\r\n",
  );
}

function framingAround(
  length: number,
  trailers: readonly HeaderField[],
  method: string,
): [string, string] {
  if (trailers.length === 0) {
    const isBodiless = length === 0 && (method === "GET" || method === "HEAD");
    return [isBodiless ? "\r\n" : `content-length: ${length}\r\n\r\n`, ""];
  }
  const valid = new MessageHeaders("trailers", []);
  for (const [name, value] of trailers) valid.add(name.toLowerCase(), value);
  const [size, end] = length === 0 ? ["", ""] : [`${length.toString(16)}\r\n`, "\r\n"];
  return [
    `transfer-encoding: chunked\r\n\r\n${size}`,
    `${end}0\r\n${valid.fields.map(lineOf).join("")}\r\n`,
  ];
}
