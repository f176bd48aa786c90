// One request's check by a rate limit service. It is never retried, because each attempt counts.
import { bytesOf, concat } from "#agent/base/bytes.ts";
import { EDIT_HEADROOM } from "#agent/base/net/net.ts";
import { err, type Result } from "#agent/base/result.ts";
import type { ExternalRateLimit } from "#agent/policy/lookup/descriptors.ts";
import { messageIn, readReply } from "#agent/protocol/ext-authz/reply.ts";
import { RLS_PATH, type RlsResponse, readRlsResponse } from "#agent/protocol/rls.ts";
import { connectorToProvider } from "#agent/proxy/context/provider-calls.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import { ProviderCall, unaryCallHead } from "#agent/proxy/filters/ext-authz/call.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";

const PREFIX_BYTES = 5;
const HEADROOM = new Uint8Array(EDIT_HEADROOM);

interface CheckConfig {
  readonly limit: ExternalRateLimit;
  /** The index of the workload whose identity the check is sent with. */
  readonly workload: number;
  /** The RateLimitRequest. The constructor copies it. */
  readonly message: Uint8Array;
}

export class RlsCheck implements Pause {
  readonly is = "paused";
  readonly phase = "plugins";
  readonly limit: ExternalRateLimit;
  readonly #workload: number;
  readonly #proxy: ProxyContext;
  #request: Uint8Array | undefined;
  #call: ProviderCall | undefined;
  #result: Result<RlsResponse, string> | undefined;

  constructor({ limit, workload, message }: CheckConfig, proxy: ProxyContext) {
    this.limit = limit;
    this.#workload = workload;
    this.#proxy = proxy;
    const { service, timeoutMs } = limit.provider;
    if (service === undefined) return;
    const prefix = new Uint8Array(PREFIX_BYTES);
    new DataView(prefix.buffer).setUint32(1, message.length);
    const head = unaryCallHead({ ...service, timeoutMs }, RLS_PATH, PREFIX_BYTES + message.length);
    this.#request = concat([bytesOf(head), prefix, message, HEADROOM]);
  }

  get withinMs(): number {
    return this.limit.provider.timeoutMs;
  }

  /** Read it only after the pause has ended. An error is phrased to follow "the provider". */
  get result(): Result<RlsResponse, string> {
    return this.#result ?? err(`did not respond within ${this.withinMs} ms`);
  }

  start(resume: () => void): void {
    const [proxy, request] = [this.#proxy, this.#request];
    const { name, service } = this.limit.provider;
    this.#request = undefined;
    const client = proxy.view?.client(this.#workload);
    const serve =
      client && service && connectorToProvider(proxy, client, { name, ...service, form: "grpc" });
    if (typeof serve !== "function" || request === undefined) {
      this.#result = err(`is unavailable: ${serve ?? "the MeshConfig names no usable service"}`);
      resume();
      return;
    }
    this.#call = new ProviderCall(proxy.deps.http2, (bytes) => {
      const reply = readReply(proxy.context.responseHead, bytes, false);
      const message = reply.ok ? messageIn(reply.value) : reply;
      this.#result = message.ok ? readRlsResponse(message.value) : message;
      resume();
    });
    this.#call.send(serve, request, 0, request.length - EDIT_HEADROOM);
  }

  cancel(): void {
    this.#call?.cancel();
    this.#call = undefined;
  }
}
