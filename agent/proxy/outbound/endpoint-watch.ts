// The client's half of `closeConnectionsWhenUnready`, for one load-balanced connection. The
// endpoint's agent usually closes first (inbound/tcp.ts), but it may be dead, cut off or bypassed.
import type { Timer } from "#agent/base/clock.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import type { UpstreamCluster } from "#agent/proxy/upstream/upstream-cluster.ts";
import { isDown } from "#agent/resilience/host-health.ts";

export class EndpointWatch {
  readonly id: string;
  readonly #cluster: UpstreamCluster;
  readonly #context: ThreadContext;
  readonly #onTimeout: () => void;
  /** Runs while the host is down. Gossip reports that within seconds, and also for a short outage. */
  #timer: Timer | undefined;
  #hasTimedOut = false;

  /** `id` is the endpoint's. After `onTimeout`, poll() returns "down". */
  constructor(id: string, cluster: UpstreamCluster, context: ThreadContext, onTimeout: () => void) {
    this.id = id;
    this.#cluster = cluster;
    this.#context = context;
    this.#onTimeout = onTimeout;
  }

  /** Returns why the connection must close. Call it when a snapshot or a host's health changes. */
  poll(): "unready" | "down" | undefined {
    if (this.#hasTimedOut) return "down";
    const { targets, closing } = this.#cluster.view;
    const isOwn = ({ id }: Endpoint): boolean => id === this.id;
    const endpoint = targets.find((one) => isOwn(one.endpoint))?.endpoint ?? closing?.find(isOwn);
    // The removal of a dead host must not stop its timer.
    if (endpoint === undefined) return undefined;
    const { closeAfterDownMs, isUnready, isDrained } = endpoint;
    const { slots, wheel } = this.#context.deps;
    if (closeAfterDownMs === undefined || !isDown(slots, endpoint)) this.stop();
    else
      this.#timer ??= wheel.after(closeAfterDownMs, () => {
        this.#hasTimedOut = true;
        this.#onTimeout();
      });
    return isUnready && !isDrained ? "unready" : undefined;
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
  }
}
