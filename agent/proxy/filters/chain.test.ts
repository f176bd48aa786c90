// Plugs small filters into the chain, and tests the HttpFilter contract through the real data path.
import { describe, expect, test } from "bun:test";
import type { ChainRequest, HttpFilter } from "#agent/proxy/context/http-filter.ts";
import type { Pause } from "#agent/proxy/http/pause.ts";
import { localReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { Hop, OK, respondEach } from "#test/support/http/one-hop.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { HTTP_FILTERS } from "./chain.ts";
import type { FilterFactory } from "./factory.ts";

const get = (path = "/a", fields = ""): string =>
  `GET ${path} HTTP/1.1\r\nhost: server\r\n${fields}\r\n`;
const RESPONSE = "HTTP/1.1 201 Created\r\nserver: app\r\nx-via: app\r\ncontent-length: 0\r\n\r\n";

const onEveryPort = (filter: HttpFilter<unknown, ChainRequest>): FilterFactory => ({
  create: () => filter,
  createOutbound: () => filter,
});

/** Adds `name` to the x-via header in both directions, and logs the value that it found. */
function via(name: string, log: string[]): FilterFactory {
  const filter: HttpFilter<string, ChainRequest> = {
    onRequest(request) {
      const { view } = request;
      log.push(`${name}: ${view.path} via ${view.header("x-via")}`);
      request.mutate({ add: [["x-via", name]] });
      if (view.path !== "/unwatched") request.watchResponse(filter, view.path);
      return undefined;
    },
    onResponse(response, path) {
      log.push(`${name}: ${response.status} for ${path} via ${response.header("x-via")}`);
      response.mutate({ add: [["x-via", name]], remove: ["server"] });
    },
  };
  return onEveryPort(filter);
}

/** Pauses each request once, until the pause times out. */
const DELAY = onEveryPort({
  onRequest: ({ filterState: { pause } }): Pause | undefined =>
    pause === undefined ? { is: "paused", withinMs: 10, start() {}, cancel() {} } : undefined,
});

const viaIn = (text: string) => text.match(/(?<=x-via: )\w+/g);

describe.each(["inbound", "outbound", "gateway"] as const)(
  "filters on a port of type %s",
  (way) => {
    const hopWith = (...filters: FilterFactory[]): Hop =>
      new Hop(respondEach(RESPONSE), { way, filters });

    test("see and change requests in order, and responses in reverse order", () => {
      const log: string[] = [];
      const hop = hopWith(via("one", log), via("two", log));
      hop.send(get("/a", "x-via: client\r\n"));
      expect(log).toEqual([
        "one: /a via client",
        "two: /a via client,one",
        "two: 201 for /a via app",
        "one: 201 for /a via app,two",
      ]);
      expect(viaIn(hop.seen)).toEqual(["client", "one", "two"]);
      expect(viaIn(hop.client.text)).toEqual(["app", "two", "one"]);
      expect(hop.client.text).not.toContain("server:");
    });

    test("carry no mutation and no response hook over to the next request", () => {
      const hop = hopWith(via("one", []));
      hop.send(get());
      hop.send(get("/unwatched"));
      expect(viaIn(hop.seen)).toEqual(["one", "one"]);
      expect(viaIn(hop.client.text)).toEqual(["app", "one", "app"]);
    });

    test("stop at a local reply, which names its recorded denial", () => {
      const log: string[] = [];
      const deny = onEveryPort({
        onRequest: (request) =>
          request.deny(localReply(FAILURES.denied), { cause: "authorization", by: "default/no" }),
      });
      const hop = hopWith(deny, via("later", log));
      hop.send(get());
      expect([hop.statuses, hop.seen, log]).toEqual([[403], "", []]);
      expect(hop.client.text).toContain("\r\nx-ironmesh-decision: ");
    });

    test("run again after a pause, and know whether the request has passed them", () => {
      const log: string[] = [];
      const watch = (name: string) =>
        onEveryPort({ onRequest: ({ hasPassed }) => void log.push(`${name} ${hasPassed}`) });
      const hop = hopWith(watch("before"), via("one", []), DELAY, watch("after"));
      hop.send(get());
      expect(log).toEqual(["before false", "before true", "after false"]);
      expect([hop.statuses, viaIn(hop.seen)]).toEqual([[201], ["one"]]);
    });
  },
);

test("a filter is created once per port and snapshot, and runs only where it has a policy", () => {
  let [created, requests] = [0, 0];
  const counting: FilterFactory = {
    create({ labels }) {
      created++;
      return labels["counted"] ? { onRequest: () => void requests++ } : undefined;
    },
  };
  const hop = new Hop(respondEach(OK), { way: "inbound", filters: [counting] });
  const clients = [hop.client, hop.dial("10.0.0.8")];
  const sendAll = (): void => {
    for (const client of clients) client.send(get());
    hop.pass();
  };
  sendAll();
  expect([created, requests]).toEqual([1, 0]);
  hop.mesh.swapServer({ workloads: [serverWorkload({ labels: { counted: "yes" } })] });
  sendAll();
  sendAll();
  expect([created, requests]).toEqual([2, 4]);
});

test("a rate limit counts a request once if a later filter pauses it", () => {
  const hop = new Hop(respondEach(OK), { way: "inbound", filters: [...HTTP_FILTERS, DELAY] });
  const rate = { requests: 1, perMs: 60_000, burst: 1, slot: 200 };
  const limit = { name: "default/a:b", to: [], byIdentity: false, byHeader: undefined, ...rate };
  hop.mesh.swapServer({ workloads: [serverWorkload({ rateLimits: [limit] })] });
  hop.send(get());
  hop.send(get());
  expect(hop.statuses).toEqual([200, 429]);
});
