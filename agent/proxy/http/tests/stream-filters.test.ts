// Tests several StreamFilters that hold data in one request, through the real data path.
import { expect, test } from "bun:test";
import { HEAD_LIMITS, type RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";
import type { FilterFactory } from "#agent/proxy/filters/factory.ts";
import type { FieldPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import type {
  FilteredExchange,
  RequestReceiver,
  ResponseReceiver,
  StreamFilter,
} from "#agent/proxy/http/stream-filter.ts";
import { Hop, OK } from "#test/support/http/one-hop.ts";

/** Queues all input, and sends it in a flush() unless the direction is blocked. */
class Queueing implements StreamFilter {
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  blocksRequest = false;
  blocksResponse = false;
  holdsResponse = false;
  receivedBytes = 0;
  readonly #request: Uint8Array[] = [];
  readonly #response: (() => void)[] = [];

  set(state: Partial<Queueing>): void {
    Object.assign(this, state);
    this.exchange?.wakeFilters();
  }
  onForward(_head: RequestHead, fields: Uint8Array): Uint8Array {
    return fields;
  }
  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    this.receivedBytes += end - start;
    this.#request.push(bytes.slice(start, end));
  }
  onResponseHead(head: ResponseHead, plan: FieldPlan | undefined, stop: number): boolean {
    const bytes = head.bytes.slice(head.start, stop);
    const copy = new ResponseHead();
    readResponseHead(copy, bytes, 0, bytes.length, HEAD_LIMITS, false, false);
    this.#response.push(() => this.downstream?.onResponseHead(copy, plan, bytes.length, 0));
    return true;
  }
  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    const copy = bytes.slice(start, end);
    this.receivedBytes += copy.length;
    this.#response.push(() => this.downstream?.onResponseBody(copy, 0, copy.length));
  }
  onResponseEnd(): void {
    this.#response.push(() => this.downstream?.onResponseEnd());
  }
  flush(): void {
    if (!this.blocksRequest)
      for (const bytes of this.#request.splice(0))
        this.upstream?.onRequestBody(bytes, 0, bytes.length);
    if (!this.blocksResponse && !this.holdsResponse)
      for (const send of this.#response.splice(0)) send();
  }
}

function start(request: string) {
  const filters = [new Queueing(), new Queueing(), new Queueing()] as const;
  const attach: FilterFactory = {
    create: () => ({
      onRequest(request): undefined {
        for (const filter of filters) request.addStreamFilter(filter, "last");
      },
    }),
  };
  const hop = new Hop(undefined, { way: "inbound", filters: [attach] }).send(request);
  return { hop, filters, first: filters[0], last: filters[2] };
}

const POST = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\n";
const headOf = (length: number) => `HTTP/1.1 200 OK\r\ncontent-length: ${length}\r\n\r\n`;

test("both messages pass three queueing filters without a further event", () => {
  const { hop } = start(`${POST}body`);
  expect(hop.seen).toEndWith("body");
  expect(hop.respond(OK).client.text).toBe(OK);
  hop.expectNothingLeft();
});

test("the client is read again only when no filter blocks the request", () => {
  const { hop, first, last } = start(POST);
  for (const filter of [first, last]) filter.set({ blocksRequest: true });
  first.set({ blocksRequest: false });
  hop.send("body");
  expect(first.receivedBytes).toBe(0);
  last.set({ blocksRequest: false });
  expect(hop.pass().seen).toEndWith("body");
});

test("the upstream is read again only when the client and all filters can take more", () => {
  const { hop, first, last } = start(`${POST}body`);
  hop.client.stream?.pause();
  hop.respond(`${headOf(2_000_001)}${"x".repeat(2_000_000)}!`);
  const { receivedBytes } = last;
  expect(receivedBytes).toBeLessThan(1_000_000);
  for (const blocksResponse of [true, false]) first.set({ blocksResponse });
  hop.pass();
  for (const filter of [first, last]) filter.set({ blocksResponse: true });
  hop.client.stream?.resume();
  hop.pass();
  last.set({ blocksResponse: false });
  hop.pass();
  expect(last.receivedBytes).toBe(receivedBytes);
  first.set({ blocksResponse: false });
  expect(hop.pass().client.text.at(-1)).toBe("!");
});

test.each([0, 1, 2])("a failure replaces a response whose head filter %d holds", (index) => {
  const { hop, filters } = start(`${POST}body`);
  filters[index]?.set({ holdsResponse: true });
  hop.respond(`${headOf(9)}part`).apps[0]?.stream?.reset();
  expect([hop.pass().statuses, hop.wasCut]).toEqual([[503], false]);
  hop.expectNothingLeft();
});
