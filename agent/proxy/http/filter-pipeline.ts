// The stream filters of one request: their order, their links, their flushes and their backpressure.
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import {
  type FilteredExchange,
  NO_FILTERS,
  type RequestReceiver,
  type ResponseReceiver,
  type StreamFilter,
} from "./stream-filter.ts";

const blocksRequest = (filter: StreamFilter) => filter.blocksRequest;
const blocksResponse = (filter: StreamFilter) => filter.blocksResponse;

export class FilterPipeline {
  /**
   * The request's body passes them from first to last, and the response in reverse. Each change
   * makes a new array, so its identity shows whether a call has ended the request.
   */
  filters = NO_FILTERS;
  /** The first step of each direction. Undefined without linked filters. */
  toUpstream: RequestReceiver | undefined;
  toClient: ResponseReceiver | undefined;
  /** As of the last readBackpressure(). */
  blocksRequest = false;
  blocksResponse = false;

  get hasFilters(): boolean {
    return this.filters !== NO_FILTERS;
  }

  /** `first` is next to the client, and `last` next to the upstream. */
  add(filter: StreamFilter, position: "first" | "last"): void {
    this.filters = position === "first" ? [filter, ...this.filters] : [...this.filters, filter];
  }

  /** See StreamFilter.onForward(). */
  onForward(head: RequestHead, given: Uint8Array): Uint8Array | undefined {
    let fields: Uint8Array | undefined = given;
    for (const filter of this.filters) fields &&= filter.onForward(head, fields);
    return fields;
  }

  /** Connects the filters to each other, and to the receivers at both ends. */
  link(exchange: FilteredExchange, upstream: RequestReceiver, client: ResponseReceiver): void {
    const { filters } = this;
    this.toUpstream = filters[0];
    this.toClient = filters.at(-1);
    for (const [index, filter] of filters.entries()) {
      filter.exchange = exchange;
      filter.upstream = filters[index + 1] ?? upstream;
      filter.downstream = filters[index - 1] ?? client;
    }
  }

  /** Flushes `filters` for as long as they are the current ones. */
  flush(filters: readonly StreamFilter[]): void {
    // To the last filter and back, so that each output reaches the end of its direction.
    const last = filters.length - 1;
    for (let step = -last; step <= last && this.filters === filters; step++)
      filters[last - Math.abs(step)]?.flush?.();
  }

  readBackpressure(): void {
    this.blocksRequest = this.filters.some(blocksRequest);
    this.blocksResponse = this.filters.some(blocksResponse);
  }

  close(): void {
    if (!this.hasFilters) return;
    const { filters } = this;
    this.filters = NO_FILTERS;
    this.toUpstream = undefined;
    this.toClient = undefined;
    this.blocksRequest = false;
    this.blocksResponse = false;
    for (const filter of filters) filter.close?.();
  }
}
