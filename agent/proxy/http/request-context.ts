// What the requests of a thread share, beside what all of its connections do.
import { SharedRoom } from "../../base/dynamic-quota.ts";
import { RequestIds } from "../../observe/logs/request-id.ts";
import type { PathNormalization } from "../../protocol/http1/normalize.ts";
import type { DataPlaneConfig } from "../connection/config.ts";
import type { DataPlaneDeps } from "../connection/deps.ts";
import { ThreadContext } from "../connection/thread-context.ts";
import { LoggedIn } from "./ntlm-pinning.ts";
import { HeadSender } from "./request/head-sender.ts";
import { HeadView } from "./request/head-view.ts";
import type { RequestTracer, TraceGate } from "./request/request-trace.ts";

const HELD_BYTES_MAX = 67_108_864;

export class RequestContext extends ThreadContext {
  readonly sender: HeadSender;
  /** The request head at hand, as policies see it. */
  readonly headView: HeadView;
  readonly loggedIn = new LoggedIn();
  /** By the snapshot that stands. */
  pathNormalization: PathNormalization | undefined;
  /** Undefined until a snapshot asks for traces. */
  tracer: RequestTracer | undefined;
  traceGate: TraceGate | undefined;
  /** For requests that wait for an answer from elsewhere. */
  readonly roomForRequests: SharedRoom;
  /** For their bytes, with bodies that an outside authority wants to see. */
  readonly roomForBytes = new SharedRoom(HELD_BYTES_MAX);

  constructor(config: DataPlaneConfig, deps: DataPlaneDeps) {
    super(config, deps);
    this.roomForRequests = new SharedRoom(config.heldRequestsMax);
    this.headView = new HeadView(this.requestHead);
    const requestIds = new RequestIds(deps.random);
    this.sender = new HeadSender({ network: deps.network, requestIds });
  }

  get heldRequests(): number {
    return this.roomForRequests.used;
  }

  get heldBytes(): number {
    return this.roomForBytes.used;
  }
}
