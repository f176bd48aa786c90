// All that filters and the router attach to one request. An Exchange reuses it for its requests,
// and a paused request takes it along.

import type { Stream } from "#agent/base/net/net.ts";
import type { RequestMetadata } from "#agent/contracts/logs/logged-call.ts";
import { FilterPipeline } from "./filter-pipeline.ts";
import type { Pause } from "./pause.ts";
import type { RequestTiming } from "./request/request-timing.ts";
import { NO_WATCHERS, type RequestWatcher } from "./request-watcher.ts";

type Class<T> = abstract new (...args: never[]) => T;

const NONE: readonly never[] = [];

export class FilterState {
  readonly pipeline = new FilterPipeline();
  watchers = NO_WATCHERS;
  /** Undefined unless an access log, a tap or the client's agent needs the request's phases. */
  timing: RequestTiming | undefined;
  /** The number of the last attempt with a 100 Continue. 0: the agent has sent its own. */
  continuedBy: number | undefined;

  /** The pause that has just ended. Undefined on the first pass through the chain. */
  pause: Pause | undefined;
  /** The number of chain positions that the request had passed when it was paused. */
  passedCount = 0;
  #objects: readonly object[] = NONE;

  /** Stores an object until the request ends. Each pause is added when it has ended. */
  add(object: object): void {
    this.#objects = [...this.#objects, object];
  }

  remove(object: object): void {
    this.#objects = this.#objects.filter((stored) => stored !== object);
  }

  /** Returns the stored objects of a class, the oldest first. */
  findAll<T>(type: Class<T>): readonly T[] {
    if (this.#objects === NONE) return NONE;
    return this.#objects.filter((stored): stored is T & object => stored instanceof type);
  }

  watch(watcher: RequestWatcher): void {
    this.watchers = [...this.watchers, watcher];
  }

  clear(): void {
    this.pipeline.close();
    this.watchers = NO_WATCHERS;
    this.timing = undefined;
    this.continuedBy = undefined;
    this.pause = undefined;
    this.passedCount = 0;
    this.#objects = NONE;
  }
}

/** The part of an Exchange that the filter chain and the router use. */
export interface ActiveRequest {
  /** The client's connection or HTTP/2 stream. */
  readonly from: Stream;
  readonly filterState: FilterState;
  /** Counts the bytes that arrived with the head or during a pause, without chunk framing. */
  readonly requestBody: { readonly contentBytes: number };
  /** Undefined if the access log is off. */
  readonly entry: { metadata: RequestMetadata | undefined } | undefined;
}
