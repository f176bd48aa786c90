// Telemetry, plug-ins, and the settings of whole agents.
import { expect } from "bun:test";
import type { Kind } from "#agent/api/kinds.ts";
import { SERVER_STATE } from "#test/simulation/world/mesh.ts";
import type { Place } from "#test/simulation/world/place.ts";
import {
  expectStatus,
  readMetric,
  readSeries,
  sumSeries,
} from "#test/simulation/world/trials/expectations.ts";
import { hasLargeHeader, trialOnly, type Variants } from "#test/simulation/world/variant.ts";
import { extensionProviders, onlyV1, resource, routes, to, web } from "./documents.ts";

const LUA =
  'function envoy_on_request(handle) if handle:headers():get("content-length") then handle:body() end handle:headers():replace("x-lua", "1") end';
/** It changes only the bodies of responses that ask for it. */
const LUA_BODY =
  'function envoy_on_response(handle) if handle:headers():get("content-length") then local body = handle:body() if body then body:setBytes(handle:headers():get("x-body") or body:getBytes(0, body:length())) end end end';
const LUA_DENY =
  'function envoy_on_request(handle) if handle:headers():get("x-large") then handle:respond({[":status"] = "403"}, "no") end end';
const lua = (mode: string, inlineCode: string) => ({ match: [{ mode }], lua: { inlineCode } });
const meshConfig = (fields: object) => (place: Place) => ({
  extensionProviders: extensionProviders([place]),
  ...fields,
});
const TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736";

const TELEMETRY: Variants = {
  traces: {
    spec: ({ namespace }: Place) => ({
      tracing: [
        {
          providers: [{ name: `spans-${namespace}` }],
          randomSamplingPercentage: 30,
          customTags: { call: { header: { name: "x-call" } } },
        },
      ],
    }),
    needs: "providers",
    async expects(site) {
      const send = async (flags: string) => {
        const traceparent = `00-${TRACE_ID}-00f067aa0ba902b7-${flags}`;
        const { seen } = await site.request({ headers: { traceparent }, suffix: "." });
        expect(seen?.headers["traceparent"]).toMatch(new RegExp(`^00-${TRACE_ID}-.*-${flags}$`));
        return `${seen?.headers["x-call"]}`;
      };
      const ids = [await send("01"), await send("00")];
      await site.sleep(10_000);
      const exported = site.others.map(({ body }) => body).join();
      // The client's agent and the app's each export a span.
      expect(ids.map((id) => exported.split(id).length - 1)).toEqual([2, 0]);
    },
  },
  tags: {
    spec: { metrics: [{ overrides: [{ tagOverrides: { method: { value: "request.method" } } }] }] },
    async expects(site) {
      await site.repeat(3, { method: "PUT" });
      expect(await readMetric(site, ["alice"], "istio_requests_total", 'method="PUT"')).toBe(3);
    },
  },
  "error-log": {
    spec: {
      accessLogging: [
        { providers: [{ name: "envoy" }], filter: { expression: "response.code >= 500" } },
      ],
    },
    async expects(site) {
      for (const status of [200, 404, 500])
        await site.request({ path: `/logged-${status}`, app: { status } });
      await site.sleep(2_500);
      const logged = site.lines.flatMap((line) => /\/logged-\d+ [^ ]+ \d+/.exec(line)?.[0] ?? []);
      expect(logged).toEqual(Array(2).fill('/logged-500 HTTP/1.1" 500'));
    },
  },
  ...trialOnly({
    // The defaults count each request, connection, datagram and byte once at each end.
    counts: {
      spec: { metrics: [{ providers: [{ name: "prometheus" }] }] },
      async expects(site) {
        await site.repeat(3, { as: "bob", bytes: 700, app: { status: 201, afterMs: 1_000 } });
        await site.repeat(2, { as: "bob", protocol: "grpc", app: { grpcStatus: 5 } });
        const [connection, flow] = [await site.tcp({ as: "bob" }), await site.udp({ as: "bob" })];
        for (const bytes of [300, 400])
          await Promise.all([connection.send(bytes), flow.send(bytes)]);
        await connection.close();
        await site.sleep(2_000);
        const expected = {
          'istio_requests_total response_code="201"': 3,
          'istio_requests_total grpc_response_status="5"': 2,
          'istio_request_bytes_count response_code="201"': 3,
          'istio_request_duration_seconds_bucket response_code="201" le="0.5"': 0,
          'istio_request_duration_seconds_bucket response_code="201" le="2.5"': 3,
          istio_request_messages_total: 2,
          istio_tcp_connections_opened_total: 1,
          istio_tcp_connections_closed_total: 1,
          istio_tcp_received_bytes_total: 700,
          istio_tcp_sent_bytes_total: 702,
          ironmesh_udp_flows_opened_total: 1,
          ironmesh_udp_received_datagrams_total: 2,
          ironmesh_udp_sent_datagrams_total: 2,
          ironmesh_udp_received_bytes_total: 700,
        };
        const page = await readSeries(site, ["alice", "v1", "v2"]);
        for (const reporter of ["source", "destination"]) {
          const labels = [`reporter="${reporter}"`, `/ns/${site.namespace}/sa/bob"`];
          const actual = Object.keys(expected).map((key) => {
            const [name = "", ...parts] = key.split(" ");
            return [key, sumSeries(page, name, ...parts, ...labels)];
          });
          expect(Object.fromEntries(actual), reporter).toEqual(expected);
        }
      },
    },
  }),
};

export const SETTING_KINDS = {
  Telemetry: TELEMETRY,
  ProxyConfig: {
    threads: {
      spec: { ...web, concurrency: 1 },
      needs: "mesh",
      async expects(site) {
        const [{ mesh }, host] = [site, site.machineOf("v1")];
        // It takes effect at the next start, and `--workers` overrides it.
        mesh.hostOptions.delete(host);
        await site.sleep(3_000);
        mesh.services.get(host)?.restart();
        await site.sleep(8_000);
        const isOverridden = mesh.services.get(host)?.main?.options.argv.includes("--workers=2");
        const { workersMax } = JSON.parse(await mesh.require("status --agent -o json", host));
        expect(workersMax).toBe(isOverridden ? 2 : 1);
      },
    },
  },
  TrafficExtension: {
    lua: {
      spec: { ...web, ...lua("SERVER", LUA) },
      expects: async (site) =>
        expect((await site.request({ bytes: 3_000 })).seen?.headers["x-lua"]).toBe("1"),
    },
    "lua-body": {
      spec: { selector: { matchLabels: { app: "alice" } }, ...lua("CLIENT", LUA_BODY) },
      async expects(site) {
        const request = { bytes: 9, app: { headers: { "x-body": "new" } } };
        expect((await site.request(request)).body).toBe("new");
        expect((await site.request({ ...request, as: "bob" })).body).toHaveLength(9);
      },
    },
    "lua-deny": {
      spec: { ...web, ...lua("SERVER", LUA_DENY) },
      async expects(site) {
        await expectStatus(site, 200, {});
        expect((await expectStatus(site, 403, { headers: { "x-large": "1" } })).body).toBe("no");
      },
      denies: hasLargeHeader,
    },
  },
  EnvoyFilter: trialOnly({
    lua: {
      spec: {
        workloadSelector: { labels: { app: "web" } },
        configPatches: [
          {
            applyTo: "HTTP_FILTER",
            match: { context: "SIDECAR_INBOUND" },
            patch: {
              operation: "INSERT_FIRST",
              value: {
                name: "envoy.filters.http.lua",
                typed_config: {
                  "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
                  inlineCode: LUA,
                },
              },
            },
          },
        ],
      },
      expects: async (site) => expect((await site.request()).seen?.headers["x-lua"]).toBe("1"),
    },
  }),
  MeshConfig: {
    base: {
      spec: meshConfig({}),
      needs: "mesh",
      expects: async (site) =>
        expect((await site.request({ path: "/a//b" })).seen?.path).toBe("/a//b"),
    },
    audit: {
      spec: meshConfig({ audit: { sinks: [{ name: "local", file: {} }] } }),
      needs: "mesh",
      async expects(site) {
        await site.apply(...onlyV1());
        await site.sleep(5_000);
        const files = site.mesh.servers.flatMap(({ disk }) => [
          ...(disk.find(`${SERVER_STATE}/log`)?.entries.values() ?? []),
        ]);
        expect(files.map(({ bytes }) => bytes).join()).toMatch(
          new RegExp(`VirtualService.*${site.namespace}`),
        );
      },
    },
    paths: {
      spec: meshConfig({ pathNormalization: { normalization: "MERGE_SLASHES" } }),
      needs: "mesh",
      with: () => [
        resource(
          "VirtualService",
          "web",
          routes({ match: [{ uri: { exact: "/a/b" } }], route: [to()] }),
        ),
      ],
      expects: async (site) =>
        expect((await site.request({ path: "/a//b" })).seen?.path).toBe("/a/b"),
    },
  },
} satisfies Partial<Record<Kind, Variants>>;
