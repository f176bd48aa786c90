// State shared by all requests of a thread, in addition to the ThreadContext.

import { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { RequestIds } from "#agent/observe/logs/request-id.ts";
import type { PathNormalization } from "#agent/protocol/http1/normalize.ts";
import type { DataPlaneConfig } from "#agent/proxy/connection/config.ts";
import type { DataPlaneDeps } from "#agent/proxy/connection/deps.ts";
import { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { PinnedUpstreams } from "./ntlm-pinning.ts";
import { HeadSender } from "./request/head-sender.ts";
import { HeadView } from "./request/head-view.ts";
import type { RequestTracer, TraceGate } from "./request/request-trace.ts";

const PAUSED_BYTES_MAX = 67_108_864;

export class RequestContext extends ThreadContext {
  readonly sender: HeadSender;
  /** The current request head, as policies see it. */
  readonly headView: HeadView;
  readonly requestIds: RequestIds;
  readonly pinnedUpstreams = new PinnedUpstreams();
  /** From the current snapshot. */
  pathNormalization: PathNormalization | undefined;
  /** Undefined until a snapshot enables tracing. */
  tracer: RequestTracer | undefined;
  traceGate: TraceGate | undefined;
  /** Limits the number of paused requests. */
  readonly pausedRequestQuota: DynamicQuota;
  /** Limits the bytes of paused requests, including bodies buffered for ext_authz. */
  readonly pausedByteQuota = new DynamicQuota(PAUSED_BYTES_MAX);

  constructor(config: DataPlaneConfig, deps: DataPlaneDeps) {
    super(config, deps);
    this.pausedRequestQuota = new DynamicQuota(config.pausedRequestsMax);
    this.headView = new HeadView(this.requestHead);
    this.requestIds = new RequestIds(deps.random);
    this.sender = new HeadSender({ network: deps.network, requestIds: this.requestIds });
  }

  get pausedRequests(): number {
    return this.pausedRequestQuota.used;
  }

  get pausedBytes(): number {
    return this.pausedByteQuota.used;
  }
}
