// Tests expression tags on the traffic of two data planes. metrics-export.test.ts tests their export.
import { expect, test } from "bun:test";
import {
  isTagged,
  type SeriesAnnouncement,
  SeriesTable,
  TAGS_LABEL,
} from "#agent/observe/metrics/series.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import { tagWith } from "#test/support/telemetry/expression-tags.ts";

const tagged = (value: string) => ({ [TAGS_LABEL]: JSON.stringify([["tag", value]]) });
const REQUEST = bytesOfLatin1("GET / HTTP/1.1\r\nhost: server\r\nx-a: b\r\n\r\n");

test("a request is counted under its tags on both sides, while no access log is on", () => {
  const mesh = new DocumentMesh("");
  serve(mesh, 8080, respondEach(OK), "10.0.0.2");
  tagWith(mesh.client, "filter_state.upstream_peer.app + request.headers['x-a']");
  tagWith(mesh.server, "request.headers['x-other']");
  mesh.dial("server.default.mesh", 80).send(REQUEST);
  mesh.clock.pass(100);
  expect(mesh.client.count("istio_requests_total", tagged("serverb"))).toBe(1);
  expect(mesh.server.count("istio_requests_total", tagged("unknown"))).toBe(1);
});

test("an open connection and its bytes are counted under its tags on both sides", () => {
  const mesh = new DocumentMesh("");
  serve(mesh, 7070, respondEach(OK), "10.0.0.2");
  for (const host of [mesh.client, mesh.server]) tagWith(host, "string(destination.port)");
  const client = mesh.dial("server.default.mesh", 7070);
  client.send(REQUEST);
  mesh.clock.pass(100);
  const counts = (name: string) =>
    [mesh.client, mesh.server].map((host) => host.count(`istio_tcp_${name}_total`, tagged("7070")));
  expect(counts("connections_opened")).toEqual([1, 1]);
  expect(counts("sent_bytes")).toEqual([OK.length, OK.length]);
  client.stream?.reset();
  mesh.clock.pass(100);
  expect(counts("connections_closed")).toEqual([1, 1]);
});

test("a full table never adds a tagged series to a standard one, and namespaces have their own limit", () => {
  const fill = (cells: number, namespaces: readonly string[]): SeriesAnnouncement[] => {
    const all: SeriesAnnouncement[] = [];
    const table = new SeriesTable({ cells }, (one) => all.push(one));
    for (const namespace of namespaces)
      for (let i = 0; i < 3_000; i++) {
        const own = { reporter: "source", source_workload_namespace: namespace };
        table.counter("c", {
          ...own,
          response_code: `${i % 500}`,
          __provider: "",
          ...tagged(`${i}`),
        });
      }
    return all;
  };
  expect(fill(600, ["a"]).every(({ labels }) => isTagged(labels) && labels["reporter"])).toBe(true);
  const withTags = fill(65_536, ["a", "b", "c", "d"]).filter(({ labels }) => TAGS_LABEL in labels);
  const byNamespace = Map.groupBy(withTags, ({ labels }) => labels["source_workload_namespace"]);
  expect([...byNamespace.values()].map(({ length }) => length)).toEqual([2_048, 2_048, 2_048]);
});
