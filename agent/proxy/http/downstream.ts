// What an Exchange needs from its client's connection.
import type { Stream } from "#agent/base/net/net.ts";
import type { Failure } from "#agent/proxy/upstream/failure.ts";
import type { HttpUpstream } from "#agent/proxy/upstream/http-upstream.ts";
import type { Requester } from "./attempted-request.ts";
import type { Exchange } from "./exchange.ts";
import type { StallEvent } from "./request/stall-timer.ts";
import type { ResponseSink } from "./response-writer.ts";
import type { Upgrade } from "./tunnel.ts";

export interface Downstream extends Requester, ResponseSink {
  /** Applies backpressure, because the upstream is not keeping up with the request. */
  pauseRequest(): void;
  resumeRequest(): void;
  /** Rejects a malformed request: sends one reply and stops reading. */
  refuse(failure: Failure): void;
  /** Nothing more will be sent for this request. */
  responseDone(): void;
  /** Called when `up` responded with a 101, whose head is bytes[..headEnd). */
  becomeTunnel(
    upgrade: Upgrade,
    upstream: HttpUpstream,
    up: Stream,
    bytes: Uint8Array,
    headEnd: number,
    end: number,
  ): void;
  recordStall(exchange: Exchange, event: StallEvent): void;
  record(exchange: Exchange): void;
  recordMessages(exchange: Exchange): void;
  recordRetry(exchange: Exchange): void;
  /** Called when the exchange's timer fires. */
  requestDue(): void;
  /**
   * Resets the connection because the current request cannot be completed, but only after earlier
   * responses have been delivered.
   */
  breakOff(): void;
  runProtected(task: () => void): void;
}
